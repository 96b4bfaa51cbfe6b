"""Layer-aware optimizers take the same steps on the flat vector as torch's take on a network."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
import torch
from harness import configure, run, simulated_run
from refusals import refused
from torch import nn

from distsgd import models
from distsgd.core.layers import Layer
from distsgd.runner.commands.announcements import announcements
from distsgd.runner.layered import ProductsInFloat32
from distsgd.runner.problems.optimizer import LocalOptimizer
from distsgd.runner.problems.problem import Problem
from distsgd.runner.request.compose import compose
from distsgd.runner.request.request import Request
from distsgd.runner.schedules import Span

SPAN = Span(1, 10, 1.0)
CONSTANT = {"_target_": "distsgd.runner.schedules.Constant"}
TEXT = (
    *("dataset=shakespeare", "dataset.length=16", "dataset.train_samples=80", "dataset.test_samples=9", "model=gpt"),
    *("model.layers=1", "model.width=16", "batch_size=8", "nodes=2", "gpus_per_node=1", "device=cpu"),
)


def adamw(model: nn.Module) -> list[torch.optim.Optimizer]:
    groups = [[p for p in model.parameters() if (p.dim() > 1) == decays] for decays in (True, False)]
    decays = [{"params": groups[0], "weight_decay": 0.1}, {"params": groups[1], "weight_decay": 0.0}]
    return [torch.optim.AdamW(decays, lr=0.01, betas=(0.9, 0.95), fused=True)]


def muon(model: nn.Module) -> list[torch.optim.Optimizer]:
    tables = {"token.weight", "place.weight"}
    maps = [p for name, p in model.named_parameters() if p.dim() == 2 and name not in tables]
    rest = [p for name, p in model.named_parameters() if p.dim() != 2 or name in tables]
    groups = [{"params": [p], "weight_decay": 0.1 if p.dim() > 1 else 0.0} for p in rest]
    return [
        torch.optim.Muon(maps, lr=0.01, weight_decay=0.1, adjust_lr_fn="match_rms_adamw"),
        torch.optim.AdamW(groups, lr=0.01, betas=(0.9, 0.95), fused=True),
    ]


@pytest.mark.parametrize("plain", [adamw, muon])
def test_steps_are_torchs(plain: Callable[[nn.Module], list[torch.optim.Optimizer]]) -> None:
    if plain is muon and not hasattr(torch.optim, "Muon"):
        pytest.skip("this torch has no Muon")
    torch.manual_seed(0)
    problem = Problem(models.gpt((8,), 20, layers=1, width=16), dtype=torch.float64)
    theirs = models.gpt((8,), 20, layers=1, width=16).double()
    theirs.load_state_dict(problem.model.state_dict())
    optimizers, x = plain(theirs), problem.initial()
    node = {"_target_": f"distsgd.runner.layered.{'AdamW' if plain is adamw else 'Muon'}", "lr": 0.01}
    ours = LocalOptimizer(node, CONSTANT, x, SPAN, layers=problem.layers)
    for step in range(6):
        batch = torch.randint(20, (4, 8)), torch.randint(20, (4, 8))
        _, g = problem.gradient(x, batch)
        if step == 3:  # from a checkpoint
            saved = ours.state_dict()
            ours = LocalOptimizer(node, CONSTANT, x, SPAN, layers=problem.layers)
            ours.load_state_dict(saved)
        before = x.clone()
        new = ours.descend(x, g)
        assert torch.equal(x, before)
        x = new
        nn.functional.cross_entropy(theirs(batch[0]).flatten(0, 1), batch[1].flatten()).backward()
        for optimizer in optimizers:
            optimizer.step()
            optimizer.zero_grad()
        assert torch.allclose(x, problem.flatten([p.detach() for p in theirs.parameters()]), rtol=1e-9, atol=1e-12)
    ours.forget()
    assert not any(optimizer.state for optimizer in getattr(ours.optimizer, "inner", [ours.optimizer]))


def test_gains_and_biases_do_not_decay() -> None:
    layers = [Layer("w", torch.Size([2, 2]), embeds=False), Layer("b", torch.Size([3]), embeds=False)]
    x, g = torch.ones(7), torch.zeros(7)
    local = LocalOptimizer({"_target_": "distsgd.runner.layered.AdamW", "lr": 0.5}, CONSTANT, x, SPAN, layers=layers)
    assert local.descend(x, g).tolist() == pytest.approx([0.95] * 4 + [1.0] * 3)
    assert local.prepared(x, g).tolist() == [0.0] * 7
    assert local.prepared(x, g, plain=True).tolist() == pytest.approx([0.1] * 4 + [0.0] * 3)


@pytest.mark.slow_after_first
@pytest.mark.multiproc
@pytest.mark.parametrize("optimizer", ["adamw_matrices", "muon"])
def test_both_runtimes_give_the_same_bits(optimizer: str) -> None:
    if optimizer == "muon" and not hasattr(torch.optim, "Muon"):
        pytest.skip("this torch has no Muon")
    overrides = ("algorithm=dpsgd", "topology=ring", f"optimizer={optimizer}", *TEXT, "steps=7")
    real = run(*overrides)
    assert real.shape[1] == 7
    assert torch.equal(real, simulated_run(*overrides))


def test_a_server_with_a_part_of_a_layer() -> None:
    with refused("server.shards", 2, mentions="optimizer=adamw_matrices"):
        configure("algorithm=downpour", "server.shards=2", "optimizer=adamw_matrices", "device=cpu")


def test_gpt_brings_its_optimiser_along(tmp_path: Path) -> None:
    def chosen(*typed: str) -> str:
        return str(configure(*TEXT, *typed)["choices"]["optimizer"])

    assert chosen() == chosen("algorithm=diloco", "optimizer.lr=0.01") == "adamw_matrices"
    assert chosen("optimizer=sgd") == "sgd"
    for method, own in (("sasgd", "plain_sgd"), ("decoupled_momentum", "signed_sgd"), ("muloco", "inner_muon")):
        assert chosen(f"algorithm={method}") == own  # by definition
    (tmp_path / "experiment").mkdir()
    (tmp_path / "experiment/mine.yaml").write_text(
        "# @package _global_\ndefaults:\n  - override /optimizer: sgd\n  - override /model: gpt\n"
    )
    typed = ["experiment=mine", "dataset=shakespeare", f"--config-dir={tmp_path}"]
    [(config, _)] = compose(Request.of(typed))
    assert config["choices"]["optimizer"] == "sgd"


def test_an_optimiser_of_images_is_pointed_out_for_a_network_of_ones_own() -> None:
    own = (*(each for each in TEXT if not each.startswith("model")), "model=lenet")
    own += ("model._target_=distsgd.models.transformer.gpt", "+model.width=16")

    def advised_against(config) -> list[str]:
        return [line.partition(":")[0] for line in announcements([config]) if "optimizer=adamw_matrices" in line]

    config = configure(*own)
    assert advised_against(config) == ["optimizer=sgd"]
    assert not advised_against(configure(*own, "optimizer.lr=0.3"))
    assert not advised_against(configure("device=cpu"))
    assert not advised_against(config | {"choices": {**config.choices, "optimizer": "muon"}})


def test_how_long_a_run_is() -> None:
    config = configure(*TEXT, "steps=7", "evaluation.every_steps=2")
    assert config["epochs"] == 7 / 5
    assert config["evaluation"]["every"] == 2 / 5
    assert configure(*TEXT, "tokens=1792")["epochs"] == 7 / 5
    assert configure(*TEXT, "tokens=1.8e3")["epochs"] == 7 / 5
    for steps in (3, 8):  # less than an epoch, and more
        assert configure(*TEXT, f"steps={steps}")["schedule"]["warmup_epochs"] == steps / 5 / 10
    preset = ("experiment=diloco/laptop", "dataset.train_samples=800", "device=cpu")  # has steps=320
    assert configure(*preset, "epochs=2")["steps"] is None
    assert configure(*preset, "tokens=1e5")["steps"] is None
    assert configure(*preset)["steps"] == 320
    for typed, key, value, fact in (
        (("steps=3", "epochs=2"), "epochs", 2, "steps=3"),
        (("steps=3", "tokens=9"), "steps", 3, "tokens=9"),
        (("steps=3", "schedule.warmup_steps=3"), "schedule.warmup_steps", 3, "3 steps"),
        (("schedule.warmup_steps=-1",), "schedule.warmup_steps", -1, "0 or more"),
        (("schedule.warmup_steps=1", "schedule.warmup_epochs=1"), "schedule.warmup_epochs", ..., "warmup_steps"),
        (("evaluation.every_steps=1", "evaluation.every=1"), "evaluation.every", ..., "evaluation.every_steps"),
        (("steps=0",), "steps", 0, "1 or more"),
        (("steps=2.5",), "steps", 2.5, "whole number"),
    ):
        with refused(key, value, mentions=fact):
            configure(*TEXT, *typed)
    with refused("tokens", 100, mentions="text"):
        configure("tokens=100", "device=cpu")


def test_products_in_float32_are_the_exact_ones_rounded_to_bfloat16():
    a, b = torch.randint(-9, 10, (2, 64, 64), generator=torch.Generator().manual_seed(0)).double()
    with ProductsInFloat32():
        product = a.bfloat16() @ b.bfloat16()
        added = torch.addmm(a.bfloat16(), a.bfloat16(), b.bfloat16(), beta=3, alpha=2)
        untouched = a @ b
    assert torch.equal(product, (a @ b).bfloat16())
    assert torch.equal(added, (3 * a + 2 * a @ b).bfloat16())
    assert torch.equal(untouched, a @ b)
