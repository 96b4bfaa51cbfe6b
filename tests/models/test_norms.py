"""With GroupNorm or EvoNorm, a sample's output does not depend on the others in its batch."""

import pytest
import torch
from harness import configure
from refusals import refused
from torch import nn

from distsgd import models
from distsgd.models.norms import EvoNorm
from distsgd.runner.settings.identity import content


@pytest.mark.parametrize("norm", ["group", "evo"])
@pytest.mark.parametrize("name", ["resnet20", "resnet18_cifar"])
def test_a_resnet_has_no_statistics_of_the_batch(name, norm):
    torch.manual_seed(0)
    net = getattr(models, name)((1, 16, 16), 10, norm=norm)
    images = torch.randn(3, 1, 16, 16)
    logits = net(images)
    assert not [*net.buffers()]
    assert torch.allclose(logits[:1], net(images[:1]), atol=1e-5)
    assert all(each.any() for each in torch.autograd.grad(logits.square().sum(), [*net.parameters()]))


def test_evonorm_follows_its_formula():
    torch.manual_seed(0)
    layer = EvoNorm(2, 4).double()
    for parameter in layer.parameters():
        nn.init.normal_(parameter)
    x = torch.randn(3, 4, 5, 5, dtype=torch.float64)
    for sample, channel in ((0, 0), (1, 3), (2, 2)):
        own = x[sample, channel]
        group = x[sample, channel // 2 * 2 :][:2]
        std = ((group - group.mean()).square().mean() + 1e-5).sqrt()
        expected = own * torch.sigmoid(layer.v[channel] * own) / std * layer.weight[channel] + layer.bias[channel]
        assert torch.allclose(layer(x)[sample, channel], expected)


def test_the_last_gamma_of_each_block_can_still_be_zero():
    net = models.resnet20((3, 8, 8), 10, norm="evo", zero_init_last_gamma=True)
    assert [bool(each.weight.any()) for each in net.modules() if isinstance(each, nn.GroupNorm)] == [False] * 9
    assert sum(isinstance(each, EvoNorm) for each in net.modules()) == 10


@pytest.mark.parametrize("wrong", [{"norm": "layer"}, {"groups": 2}, {"norm": "group", "groups": 3}])
def test_wrong_settings_are_refused(wrong):
    with refused(f"model.{[*wrong][-1]}"):
        models.resnet20((3, 8, 8), 10, **wrong)


def like_resnet20(classes, zero_init_last_gamma, fc_std):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, classes))


def with_own_norm(classes, norm):
    return like_resnet20(classes, False, None)


def test_the_options_of_users_neither_gain_nor_lose_a_setting(tmp_path):
    (tmp_path / "model").mkdir()
    (tmp_path / "model/based.yaml").write_text(f"defaults: [resnet20]\n_target_: {__name__}.like_resnet20\n")
    (tmp_path / "model/own.yaml").write_text(f"_target_: {__name__}.with_own_norm\nnorm: batch\n")
    based, own = (content(configure(f"model={name}", f"--config-dir={tmp_path}"))["model"] for name in ("based", "own"))
    assert based.keys() == {"", "_target_", "zero_init_last_gamma", "fc_std"}
    assert own["norm"] == "batch"
