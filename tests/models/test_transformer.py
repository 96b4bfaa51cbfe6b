"""Test GPT's parameter counts, and compare its logits with an independent implementation of GPT-2."""

import math

import pytest
import torch
from harness import configure
from omegaconf import OmegaConf
from refusals import refused

from distsgd import models
from distsgd.runner.settings.config import conf_dir

pytestmark = pytest.mark.usefixtures("one_thread")

SIZES = {  # model: tokens of a sample, vocabulary, parameters
    "gpt": (128, 256, 1_040_768),
    "gpt_10m": (256, 256, 10_844_160),
    "gpt_30m": (512, 256, 31_918_080),
    "gpt2_small": (1024, 50_257, 124_439_808),  # as in the authors' release
    "diloco_60m": (1024, 32_000, 59_905_024),
    "diloco_150m": (1024, 32_000, 150_846_208),
    "diloco_400m": (1024, 32_000, 390_706_176),
}


def options(name):
    return {key: value for key, value in OmegaConf.load(conf_dir() / f"model/{name}.yaml").items() if key != "_target_"}


@pytest.mark.parametrize("name", SIZES)
def test_parameters(name):
    length, vocabulary, count = SIZES[name]
    with torch.device("meta"):
        model = models.gpt((length,), vocabulary, **options(name))
    assert sum(parameter.numel() for parameter in model.parameters()) == count


def gpt2(weights, tokens, layers, heads):
    """Compute GPT-2's logits from the formulas, one head and one position at a time."""

    def norm(x, name):
        centred = x - x.mean(-1, keepdim=True)
        spread = (centred.pow(2).mean(-1, keepdim=True) + 1e-5).sqrt()
        return centred / spread * weights[f"{name}.weight"] + weights[f"{name}.bias"]

    def linear(x, name):
        return x @ weights[f"{name}.weight"].T + weights[f"{name}.bias"]

    def gelu(x):
        return x / 2 * (1 + torch.tanh(math.sqrt(2 / math.pi) * (x + 0.044715 * x**3)))

    x = weights["token.weight"][tokens] + weights["place.weight"][: len(tokens)]
    for layer in range(layers):
        name = f"blocks.{layer}"
        q, k, v = linear(norm(x, f"{name}.norm1"), f"{name}.attention.qkv").chunk(3, dim=-1)
        seen = []
        for q_h, k_h, v_h in zip(*(each.chunk(heads, dim=-1) for each in (q, k, v)), strict=True):
            places = []
            for place in range(len(tokens)):
                scores = k_h[: place + 1] @ q_h[place] / math.sqrt(q_h.shape[-1])
                places.append(scores.exp() / scores.exp().sum() @ v_h[: place + 1])
            seen.append(torch.stack(places))
        x = x + linear(torch.cat(seen, dim=-1), f"{name}.attention.out")
        x = x + linear(gelu(linear(norm(x, f"{name}.norm2"), f"{name}.perceptron.0")), f"{name}.perceptron.2")
    return norm(x, "norm") @ weights["token.weight"].T


@pytest.mark.parametrize(
    ("name", "length", "vocabulary"), [("gpt", 33, 256), ("gpt2_small", 12, 50_257), ("diloco_60m", 9, 300)]
)
def test_logits_are_those_of_an_independent_implementation(name, length, vocabulary):
    torch.manual_seed(0)
    narrow = {key: value // 8 for key, value in options(name).items() if key.endswith("width") and value}
    model = models.gpt((1024,), vocabulary, **options(name) | narrow).double()
    for parameter in model.parameters():
        parameter.data += 0.05 * torch.randn_like(parameter)  # move biases away from 0 and gains away from 1
    tokens = torch.randint(vocabulary, (2, length))
    with torch.no_grad():
        ours = model(tokens)
        theirs = [gpt2(model.state_dict(), each, options(name)["layers"], options(name)["heads"]) for each in tokens]
    assert (ours - torch.stack(theirs)).abs().max() <= 1e-10 * ours.abs().max()


def test_no_token_sees_a_later_one():
    model = models.gpt((16,), 50, layers=2, width=16)
    tokens = torch.arange(16)[None]
    changed = tokens.clone()
    changed[0, 9] = 40
    with torch.no_grad():
        assert torch.equal(model(tokens)[0, :9], model(changed)[0, :9])
        assert not torch.equal(model(tokens)[0, 9], model(changed)[0, 9])


def test_an_untrained_model_predicts_at_chance_level():
    model = models.gpt((64,), 256)
    with torch.no_grad():
        logits = model(torch.randint(256, (4, 64)))
    loss = torch.nn.functional.cross_entropy(logits.flatten(0, 1), torch.randint(256, (256,)))
    assert abs(float(loss) - math.log(256)) < 0.1


@pytest.mark.parametrize(
    ("typed", "key", "value", "facts"),
    [
        ("dataset=digits model=gpt", "model", "gpt", ("(1, 8, 8)", "dataset=shakespeare")),
        ("dataset=shakespeare model=lenet", "model", "lenet", (128, "model=gpt")),
        ("dataset=shakespeare", "model", "mlp", (128, "model=gpt")),
        ("dataset=shakespeare model=gpt model.heads=3", "model.width", 128, "model.heads=3"),
        ("dataset=shakespeare model=gpt model.layers=0", "model.layers", 0, "1 or more"),
    ],
)
def test_invalid_settings_are_refused(typed, key, value, facts):
    with refused(key, value, mentions=facts):
        configure(*typed.split())
