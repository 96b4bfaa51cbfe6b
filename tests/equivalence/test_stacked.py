"""The stacked engine writes the same records as the event engine, which other tests tie to real processes."""

import json
from dataclasses import dataclass

import pytest
import torch
from harness import configure
from hypothesis import given, settings
from hypothesis import strategies as st
from torch import nn

from distsgd.algorithms.allreduce import AllReduce
from distsgd.core.survival import methods_in
from distsgd.runner import stacked_layers
from distsgd.runner.configuration.factories import make_algorithm
from distsgd.runner.problem import Problem
from distsgd.runner.runs.files import read_rows
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runtimes.stacked import steps
from distsgd.runner.training.simulated_run import simulate
from distsgd.runner.training.stacked_training import STACKED, can_stack

BASE = (
    "launcher=simulated nodes=4 gpus_per_node=1 steps=19 evaluation.every_steps=6 batch_size=40 problem.dtype=float64"
)
SMALL = f"{BASE} model.hidden=[8]"
METHODS = [
    *("allreduce", "local_sgd", "sasgd", "dpsgd", "sgp", "d2", "gradient_tracking", "qg_dsgdm", "gossip_pga"),
    *("slowmo", "bmuf", "qsr", "diloco", "eager_diloco", "easgd_sync", "slowmo_sgp"),
    "hier_avg algorithm.S=2",
    "hier_avg nodes=2 gpus_per_node=2",
    "sasgd algorithm.T_local=2 algorithm.S=2",
    "post_local_sgd algorithm.epoch=1",
    "error_reset compression=none",
    "sparseloco compression=none",
    "dpsgd algorithm.order=adapt_then_combine algorithm.in_turns=true",
    "dpsgd algorithm.period=3 topology=chain",
    "sgp topology=star",
    "sgp algorithm.overlap=2 algorithm.merge=exact",
    "sgp algorithm.rounds=2 nodes=2 gpus_per_node=2",
    "diloco algorithm.outer_beta2=0.9",
]
OTHERS = [
    "algorithm=dpsgd optimizer=adamw optimizer.clip_norm=0.1 sampling=dirichlet",
    "algorithm=qg_dsgdm optimizer.clip_norm=0.1 problem.label_smoothing=0.1 evaluation.model=workers",
    "algorithm=local_sgd evaluation.validation=0.1 evaluation.own=end record_every=1",
    "algorithm=sgp cluster.compute.distribution=lognormal",
    "algorithm=dpsgd topology=ring steps=450 evaluation.every_steps=410",  # long enough to extrapolate the clock
    "algorithm=sgp algorithm.overlap=1 algorithm.merge=exact steps=300 evaluation.every_steps=70 cost=resnet50_v100",
    "algorithm=local_sgd algorithm.period=3 steps=200 evaluation.every_steps=30 evaluation.stop_at=0.6",
    "algorithm=allreduce steps=100 optimizer.lr=1e5 evaluation.stop_diverged=true problem.dtype=float32",
]


def records(folder, line, is_batched):
    RunFolder(folder).log_folder.mkdir(parents=True)
    simulate(configure(*line.split(), f"problem.batched={is_batched}"), folder, torch.device("cpu"))
    rows = sorted(
        read_rows(RunFolder(folder).rows_file(0)), key=lambda row: (row["worker"], row["step"], row["time_s"])
    )
    summary = json.loads(RunFolder(folder).summary_file.read_text())
    return summary, [*read_rows(RunFolder(folder).evaluations_file)], rows


def close_to(row):
    return {key: pytest.approx(each, rel=1e-9, abs=1e-12) if type(each) is float else each for key, each in row.items()}


def assert_same_records(folder, line):
    (summary, *ours), (expected, *theirs) = (records(folder / str(each), line, each) for each in (True, False))
    assert (summary.pop("engine"), "engine" in expected) == ("stacked", False)
    for each in (summary, expected):
        del each["identity"], each["settings"]
    if expected["diverged_at"] is not None:
        assert summary["diverged_at"] == expected["diverged_at"]
        return
    assert summary == close_to(expected)
    if stop := expected.get("stopped_at"):  # among events, some workers have begun the next step by then
        ours[1], theirs[1] = ([row for row in rows if row["step"] < stop] for rows in (ours[1], theirs[1]))
    for rows, expected_rows in zip(ours, theirs, strict=True):
        assert rows == [close_to(row) for row in expected_rows]


@pytest.mark.parametrize("method", METHODS)
def test_a_method_gives_the_same_records(method, tmp_path):
    assert_same_records(tmp_path, f"{SMALL} algorithm={method}")


def test_each_stacked_method_is_compared():
    methods = (make_algorithm(configure(*f"{SMALL} algorithm={method}".split())) for method in METHODS)
    assert {f"{type(each).__module__}.{type(each).__name__}" for one in methods for each in methods_in(one)} == STACKED


@pytest.mark.parametrize("line", OTHERS)
def test_other_settings_give_the_same_records(line, tmp_path, monkeypatch):
    monkeypatch.setattr(steps, "CHUNK_BYTES", 10_000)  # two workers
    assert_same_records(tmp_path, f"{SMALL} {line}")


@pytest.mark.parametrize("problem", ["quadratic", "quadratic problem.noise=0.1", "consensus"])
def test_a_known_optimum_gives_the_same_records(problem, tmp_path):
    assert_same_records(tmp_path, f"launcher=simulated nodes=6 steps=12 algorithm=d2 topology=ring problem={problem}")


def test_the_threads_do_not_change_the_bits(tmp_path, monkeypatch):
    monkeypatch.setattr(steps, "CHUNK_BYTES", 10_000)
    one, two = (records(tmp_path / str(n), f"{SMALL} algorithm=sgp launcher.threads={n}", True) for n in (1, 2))
    assert one == two


@dataclass
class Normalised(AllReduce):
    async def step(self, worker, s):
        g = await worker.gradient(s.x)
        s.x = worker.descend(s.x, g / g.norm())


@pytest.mark.parametrize(
    "line",
    [
        f"algorithm={__name__}:Normalised",
        "algorithm=adpsgd",
        "algorithm=sgp algorithm.overlap=1",
        "algorithm=diloco algorithm.dropped=0.5",
        "algorithm=local_sgd compression=int8",
        "algorithm=sgp cluster.inter.loss=0.1",
        "optimizer=adamw_matrices",
    ],
)
def test_what_needs_separate_workers_keeps_the_events(line):
    assert not can_stack(configure(*f"{SMALL} problem.batched=true {line}".split()))


IMAGE_LAYERS = [
    lambda: nn.Conv2d(4, 4, 3, padding=1),
    lambda: nn.Conv2d(4, 4, 2, stride=2, padding=1, groups=2, bias=False),
    lambda: nn.GroupNorm(2, 4),
    lambda: nn.Sequential(nn.Tanh(), nn.AvgPool2d(2, 1, 1)),
    lambda: nn.MaxPool2d(2, 1, 1),
    nn.GELU,
]


@settings(max_examples=25)
@given(st.lists(st.sampled_from(IMAGE_LAYERS), max_size=4), st.integers(1, 3), st.booleans())
def test_stacked_layers_give_each_workers_gradient(makers, workers, has_bias):
    torch.manual_seed(0)
    body = nn.Sequential(*(make() for make in makers), nn.Flatten())
    width = body(torch.zeros(1, 4, 5, 5)).shape[1]
    model = nn.Sequential(body, nn.Linear(width, 6, bias=has_bias), nn.ReLU(inplace=True), nn.Linear(6, 3))
    assert stacked_layers.layers_of(model)
    problem = Problem(model, dtype=torch.float64)
    xs = problem.x0 + 0.1 * torch.randn(workers, problem.dimension, dtype=torch.float64)
    images, labels = torch.randn(workers, 2, 4, 5, 5, dtype=torch.float64), torch.randint(3, (workers, 2))
    losses = problem.gradients(xs, images, labels, gradients := torch.full_like(xs, torch.nan))
    for x, *batch, loss, gradient in zip(xs, images, labels, losses, gradients, strict=True):
        torch.testing.assert_close((loss, gradient), problem.gradient(x, tuple(batch)))


def test_a_model_that_only_looks_like_plain_layers_is_not_taken_for_them():
    def plain():
        return nn.Sequential(nn.Flatten(), nn.Linear(4, 4), nn.Linear(4, 4))

    tied, frozen, hooked, own = plain(), plain(), plain(), type("Own", (nn.Sequential,), {})(*plain())
    tied[2].weight = tied[1].weight
    frozen[1].requires_grad_(False)
    hooked[1].register_forward_hook(lambda *_: None)
    assert not any(map(stacked_layers.layers_of, (tied, frozen, hooked, own)))
