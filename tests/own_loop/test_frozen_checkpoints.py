"""Checkpoints of a model that is mostly frozen: quantized, or saved with only a checksum of what does not change."""

import zlib
from types import SimpleNamespace

import pytest
import torch
from refusals import refused
from torch import nn

import distsgd
from distsgd.core.weights_file import can_hold
from distsgd.errors import ConfigError
from distsgd.own_loop.diagnosis.checks import check_same
from distsgd.own_loop.elastic.checks import MOST_GROUPS, not_handed_over
from distsgd.own_loop.script.fingerprints import checksum, fingerprint
from distsgd.own_loop.storage import pretrained


class Quantized(nn.Linear):
    """Like a layer of bitsandbytes, it writes its scales into a `state_dict` and does not take them back."""

    scale = 1.0

    def _save_to_state_dict(self, destination, prefix, keep_vars):
        super()._save_to_state_dict(destination, prefix, keep_vars)
        destination[f"{prefix}weight.absmax"] = torch.full((4,), self.scale)


def start(seed=0):
    torch.manual_seed(seed)
    model = nn.Sequential(Quantized(512, 512).requires_grad_(False), nn.BatchNorm1d(512), nn.Linear(512, 1))
    return model, distsgd.DistributedOptimizer(torch.optim.AdamW(model[1:].parameters()), model, "diloco", period=2)


def train(model, optimizer, total):
    for _ in optimizer.steps(total):
        model(torch.randn(4, 512)).square().mean().backward()
        optimizer.step()
        optimizer.zero_grad()


@pytest.mark.parametrize("frozen", [True, False])
def test_it_resumes_bit_for_bit(frozen, tmp_path):
    train(*(first := start()), 3)
    first[1].save(tmp_path, frozen=frozen)
    train(*first, 6)
    second = start()
    assert second[1].load(tmp_path)
    train(*second, 6)
    torch.testing.assert_close(second[0].state_dict(), first[0].state_dict(), atol=0, rtol=0)
    assert (sum(path.stat().st_size for path in tmp_path.iterdir()) > first[0][0].weight.nbytes / 4) == frozen
    assert ("0.weight" in torch.load(tmp_path / "model.pt")) == frozen


def test_other_frozen_weights_or_scales_are_refused(tmp_path):
    train(*(first := start()), 2)
    first[1].save(tmp_path / "small", frozen=False)
    first[1].save(tmp_path / "whole")
    model, optimizer = start(seed=1)
    with pytest.raises(ConfigError, match=r"2 frozen weights, such as 0\.weight"):
        optimizer.load(tmp_path / "small")
    model[0].scale = 2.0
    with pytest.raises(ConfigError, match=r"0\.weight\.absmax, which differs"):
        optimizer.load(tmp_path / "whole")


def test_a_frozen_weight_that_changes_is_saved_whole_from_then_on(tmp_path):
    model, optimizer = start()
    for total in (2, 4, 6):
        train(model, optimizer, total)
        optimizer.save(tmp_path, frozen=False)
        wanted = model[0].bias.clone()
        if total == 2:
            model[0].bias.data.mul_(0.9)  # as a teacher's moving average does
            continue
        model, optimizer = start()
        optimizer.load(tmp_path)
        assert torch.equal(model[0].bias, wanted)


class Packed(torch.Tensor):
    """A tensor like torchao's: it holds two others, and has no `view`."""

    def __new__(cls, numbers, scale):
        tensor = cls._make_wrapper_subclass(cls, numbers.shape, dtype=scale.dtype)
        vars(tensor).update(numbers=numbers, scale=scale)
        return tensor

    def __tensor_flatten__(self):
        return ["numbers", "scale"], None

    @staticmethod
    def __tensor_unflatten__(parts, *_):
        return Packed(**parts)

    @classmethod
    def __torch_dispatch__(cls, function, types, arguments, options=None):
        if function is not torch.ops.aten.detach.default:
            raise NotImplementedError(function)
        return Packed(arguments[0].numbers, arguments[0].scale)


def packed(number=1, scale=1.0):
    return Packed(torch.full((4, 4), number, dtype=torch.int8), torch.tensor(scale))


@pytest.mark.parametrize("measure", [checksum, fingerprint])
def test_a_packed_tensor_is_compared_by_its_numbers_and_its_scale(measure):
    assert measure(packed()) == measure(packed())
    assert len({measure(packed()), measure(packed(number=2)), measure(packed(scale=2.0))}) == 3
    assert not can_hold({"weight": packed()})


@pytest.mark.slow
def test_packed_weights_stay_out_of_the_folder_that_fetch_gets():
    from transformers import LlamaConfig, LlamaModel

    model = LlamaModel(LlamaConfig(hidden_size=4, intermediate_size=4, num_hidden_layers=1, num_attention_heads=1))
    model.layers[0].mlp.up_proj.weight = nn.Parameter(packed(), requires_grad=False)
    flat = SimpleNamespace(model=model, parameters=[model.norm.weight], buffers=list)
    assert pretrained.described(flat) == {"problem": "it is quantized"}


def test_an_elastic_training_with_a_packed_base_resumes(tmp_path):
    for total in (2, 4):
        model = nn.Linear(512, 1)
        inner = torch.optim.AdamW(model.parameters())
        model.base = nn.Parameter(packed(), requires_grad=False)
        place = {"elastic": tmp_path / str(total), "rank": 0, "workers": 1}
        optimizer = distsgd.DistributedOptimizer(inner, model, "diloco", period=2, **place)
        assert optimizer.load(tmp_path / "saved") == (total == 4)
        train(model, optimizer, total)
        optimizer.save(tmp_path / "saved", frozen=False)
        optimizer.finish()


@pytest.mark.parametrize(
    ("changed", "named"),
    [("score.weight", "score.weight"), ("layers.7.bias", "layers.*"), ("f.bias", "between b.bias and h.weight")],
)
def test_a_refusal_names_the_frozen_weights_that_differ(changed, named):
    model = nn.ModuleDict({"layers": nn.ModuleList(nn.Linear(2, 2) for _ in range(30))})
    model.update({name: nn.Linear(2, 2) for name in [*"abcdefghi", "score"]})
    flat = SimpleNamespace(model=model.requires_grad_(False), parameters=[], private=set())
    before = not_handed_over(flat, [])
    released = zlib.crc32(repr([zlib.crc32(each.numpy().data) for each in model.parameters()]).encode())
    assert before["frozen parameters"] == f"values with the checksum {released:08x}"
    assert len(before) <= MOST_GROUPS + 2
    model.get_parameter(changed).add_(1)
    with refused(f"frozen parameter {named}", mentions=["manual_seed", "base model"]):
        check_same("the training", before, "this worker", not_handed_over(flat, []))
