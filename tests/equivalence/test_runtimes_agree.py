"""The simulator and real gloo processes compute the same iterates, bit for bit.

There is one exception. The simulator sums three or more vectors in rank order, and gloo's ring uses another order.
Momentum grows that rounding difference to 1e-2 within 50 steps of LeNet, so we compare such runs in float64, and
compare a single step in float32.
"""

import json
from copy import deepcopy
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import torch
from harness import (
    DOUBLE,
    ONE_BY_ONE,
    SMALL,
    configure,
    relative,
    run,
    run_processes,
    simulated,
    simulated_run,
    trajectories,
    update_steps,
)
from omegaconf import OmegaConf

from distsgd.core.conf.build import locate
from distsgd.runner.data.idx_files import FASHION_MNIST
from distsgd.runner.settings.config import conf_dir
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.events.simulation import Simulation
from distsgd.runner.simulator.run import simulate
from distsgd.runner.simulator.stacked.rounds import RoundTraining
from distsgd.runner.simulator.stacked.rows import matrices
from distsgd.runner.simulator.stacked.training import Training
from distsgd.runner.training.train import train

pytestmark = [pytest.mark.multiproc, pytest.mark.usefixtures("one_thread")]

STEPS = 20
TRAINING = (
    *("batch_size=8", "device=cpu", "epochs=2", "schedule=cosine"),
    *("optimizer.momentum=0.9", "optimizer.weight_decay=0.01", "dataset.test_samples=100"),
)
[DEBIAN] = FASHION_MNIST.installed
IMAGES = ("dataset=fashion_mnist",) if DEBIAN.exists() else ("dataset=synthetic", "dataset.shape=[1,28,28]")
LENET = (*IMAGES, "model=lenet", "dataset.test_samples=500")
RESNET = ("dataset=synthetic", "dataset.shape=[1,12,12]", "model=resnet20", "dataset.train_samples=96")


def of(nodes: int, gpus: int = 1) -> tuple[str, ...]:
    """Return the overrides for exactly STEPS steps. The default model and dataset are an MLP and the digits."""
    samples = STEPS // 2 * nodes * gpus * 8
    return (*TRAINING, f"nodes={nodes}", f"gpus_per_node={gpus}", f"dataset.train_samples={samples}")


METHODS = {
    "dpsgd": ("algorithm=dpsgd", "topology=ring"),
    "dpsgd adapt_then_combine": ("algorithm=dpsgd", "topology=ring", "algorithm.order=adapt_then_combine"),
    "dpsgd in turns": (
        "algorithm=dpsgd",
        "topology=ring",
        "algorithm.order=adapt_then_combine",
        "algorithm.in_turns=true",
    ),
    "sgp": ("algorithm=sgp", "algorithm.merge=exact"),
    "sgp overlap=1": ("algorithm=sgp", "algorithm.merge=exact", "algorithm.overlap=1"),
    "sgp overlap=2": ("algorithm=sgp", "algorithm.merge=exact", "algorithm.overlap=2"),
}
SIZES = [(2, 1), (3, 1), (4, 1), (2, 2)]


@pytest.mark.parametrize("size", SIZES, ids=lambda size: f"{size[0]}x{size[1]}")
@pytest.mark.parametrize("method", METHODS)
def test_messages_give_the_same_bits(method, size):
    overrides = (*METHODS[method], *of(*size))
    real, virtual = run(*overrides), simulated_run(*overrides)
    assert real.shape[1] >= STEPS
    assert torch.equal(real, virtual)


def test_a_convolutional_network_gives_the_same_bits():
    overrides = (*METHODS["sgp overlap=1"], *of(2, 2), *LENET)
    assert torch.equal(run(*overrides), simulated_run(*overrides))


@pytest.mark.parametrize("size", [(2, 1), (1, 2)], ids=["2x1", "1x2"])
def test_a_mean_of_two_gives_the_same_bits(size):
    overrides = ("algorithm=allreduce", *of(*size))
    assert torch.equal(run(*overrides), simulated_run(*overrides))


def test_mini_batches_computed_in_parts_give_the_same_bits():
    overrides = ("algorithm=allreduce", *of(2), "problem.accumulate=4")
    in_parts = run(*overrides, steps=5)
    assert torch.equal(in_parts, simulated_run(*overrides, steps=5))
    assert relative(in_parts, run("algorithm=allreduce", *of(2), steps=5)) <= 1e-5


@pytest.mark.parametrize("size", [(3, 1), (4, 1), (2, 2)], ids=["3x1", "4x1", "2x2"])
def test_a_mean_over_more_than_two_workers_agrees_in_float64(size):
    overrides = ("algorithm=allreduce", *DOUBLE, *of(*size))
    real, virtual = run(*overrides), simulated_run(*overrides)
    assert relative(virtual[:, -1], real[:, -1]) <= 1e-9


@pytest.mark.parametrize("size", [(3, 1), (4, 1), (2, 2)], ids=["3x1", "4x1", "2x2"])
def test_one_step_with_more_than_two_workers_agrees_in_float32(size):
    overrides = ("algorithm=allreduce", *of(*size))
    assert relative(simulated_run(*overrides, steps=1), run(*overrides, steps=1)) <= 1e-6


def train_in(config: Config, folder: str) -> None:
    train(config, Path(folder), torch.device("cpu"))


def recorded(folder: Path) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """Return a run's evaluations and summary without their times."""
    lines = (folder / "evaluations.jsonl").read_text().splitlines()
    evaluations = [{k: v for k, v in json.loads(line).items() if k not in ("time_s", "clock")} for line in lines]
    summary = json.loads((folder / "summary.json").read_text())
    of_time = {
        "identity",
        "launcher",
        "clock",
        "cluster",
        "cost",
        "failures",
        "time_as_for",
        "backend",
        "settings",
        "engine",
        "gradient_backend",
    }
    return evaluations, {k: v for k, v in summary.items() if k not in of_time and not k.endswith(("_s", "_s_per_gpu"))}


TEXT = (
    *(
        "dataset=shakespeare",
        "dataset.length=16",
        "dataset.train_samples=160",
        "dataset.test_samples=50",
        "model=gpt",
        "model.layers=1",
    ),
    *("model.width=16", "model.dropout=0.1", "batch_size=8", "device=cpu", "epochs=2"),
)
WHOLE_RUNS = {
    "allreduce 2": ("algorithm=allreduce", *of(2), *LENET),
    "easgd_sync 2": ("algorithm=easgd_sync", *of(2)),  # whose workers each have a copy of the centre
    "dpsgd 3": (*METHODS["dpsgd"], *of(3)),
    "sgp 3": (*METHODS["sgp overlap=1"], *of(3)),
    "sgp 2x2": (*METHODS["sgp overlap=1"], *of(2, 2)),
    "sgp 2 gpt": (*METHODS["sgp overlap=1"], "nodes=2", "gpus_per_node=1", *TEXT),
    "diloco 2 gpt": ("algorithm=diloco", "algorithm.period=4", "nodes=2", "gpus_per_node=1", *TEXT),
    "sgp 3 resnet20": (*METHODS["sgp overlap=1"], *of(3), *RESNET, "evaluation.batch_norm=average"),
    "sgp 2x2 resnet20": (*METHODS["sgp overlap=1"], *of(2, 2), *RESNET, "evaluation.batch_norm=recalibrate"),
}


@pytest.mark.parametrize("run", WHOLE_RUNS)
def test_evaluations_and_bytes_sent_are_the_same(tmp_path, run):
    overrides = WHOLE_RUNS[run]
    real, virtual = tmp_path / "real", tmp_path / "virtual"
    real.mkdir()
    virtual.mkdir()
    config = configure(*overrides)
    run_processes(train_in, config.ranks, config, str(real))
    simulate(configure(*overrides, *ONE_BY_ONE), virtual, torch.device("cpu"))
    assert recorded(real) == recorded(virtual)
    assert (recorded(real)[1]["top1_centre"] is not None) == (config["evaluated_model"] == "centre")


# The remaining tests run every synchronous method in conf/algorithm with its own defaults, on a small network.

EPOCHS, PER_EPOCH, SWITCH = 9, 6, 4  # SWITCH is the epoch at which a method or topology changes
SHAPES = {"2x1": (2, 1, "float32"), "4x1": (4, 1, "float64"), "2x2": (2, 2, "float64")}
SYNCHRONOUS = [
    path.stem
    for path in sorted((conf_dir() / "algorithm").glob("*.yaml"))
    if locate(OmegaConf.load(path)["_target_"], "algorithm").synchronous  # type: ignore[index]
]


@cache
def composed(method: str) -> Config:
    # DeMo steps by signs. If it kept a whole bias, a dead unit would get the sign of a rounding error.
    own = "algorithm.kept=4" if method == "decoupled_momentum" else "optimizer.clip_norm=1"
    optimizer = ("optimizer.weight_decay=0.01", own)
    config = configure(f"algorithm={method}", *SMALL, "nodes=2", f"epochs={EPOCHS}", *optimizer)
    algorithm = config["algorithm"]
    for node in (algorithm, *(value for value in algorithm.values() if isinstance(value, dict))):
        if "merge" in node:
            node["merge"] = "exact"  # merge at a fixed step, regardless of timing
    if "epoch" in algorithm:
        algorithm["epoch"] = SWITCH
    for phase in config["topology"].get("phases", ())[1:]:
        phase["epoch"] = SWITCH
    return config


def shaped(method: str, shape: str) -> Config:
    config = deepcopy(composed(method))
    config["nodes"], config["gpus_per_node"], config["problem"]["dtype"] = SHAPES[shape]
    config["dataset"]["train_samples"] = PER_EPOCH * config.ranks * config["batch_size"]
    return config


@cache
def on_processes(shape: str) -> list[list[dict[str, Any]]]:
    """Run every method on real processes. Return the results by rank, then by method."""
    configs = [shaped(method, shape) for method in SYNCHRONOUS]
    return run_processes(trajectories, configs[0].ranks, configs)


@cache
def virtual() -> Config:
    config = configure("launcher=simulated", *SMALL)
    return {key: config[key] for key in ("launcher", "cluster", "cost", "failures", "backend")}


@pytest.mark.parametrize("shape", [pytest.param(each, marks=[pytest.mark.slow] * (each != "2x1")) for each in SHAPES])
@pytest.mark.parametrize("method", SYNCHRONOUS)
def test_every_synchronous_method_agrees(method, shape):
    simulation = Simulation(shaped(method, shape) | virtual(), torch.device("cpu"))
    group_sizes = [1]  # how many vectors each mean combines
    reduce = simulation.cluster.reduce

    def watched(kind: str, group: Any, rank: int) -> Any:
        group_sizes.append(len(group.ranks) * (simulation.gpus_per_worker if kind == "gradient" else 1))
        return reduce(kind, group, rank)

    simulation.cluster.reduce = watched  # type: ignore[method-assign]
    iterates = simulated(simulation)
    workers = [worker[SYNCHRONOUS.index(method)] for worker in on_processes(shape)]
    real = torch.stack([worker["iterates"] for worker in workers])
    assert real.shape == iterates.shape
    assert real.shape[1] >= EPOCHS * PER_EPOCH / update_steps(simulation.config)
    if max(group_sizes) <= 2:
        assert torch.equal(iterates, real)
    else:
        assert relative(iterates, real) <= 1e-9
    sent = [
        worker.breakdown.bytes_sent for worker in simulation.cluster.workers for _ in range(simulation.gpus_per_worker)
    ]
    assert sent == [worker["bytes_sent"] for worker in workers]


UNSTACKED = {"lsgd", "split_local_sgd"}  # their messages depend on the losses, or on the rank


@pytest.mark.slow
@pytest.mark.parametrize("shape", ["4x1", "2x2"])
@pytest.mark.parametrize("method", SYNCHRONOUS)
def test_every_stacked_method_agrees(method, shape, tmp_path, monkeypatch):
    config, iterates, after_step = shaped(method, shape) | virtual(), [], Training._after_step
    config["problem"]["batched"] = "auto"

    def watched(training, x, before):
        iterates.append(matrices(x, config.workers).repeat_interleave(config.gpus_per_worker, 0))
        after_step(training, x, before)

    def watched_round(training, step=RoundTraining._step):
        step(training)
        iterates.append(training.state.sent[0].expand(config.ranks, -1))

    monkeypatch.setattr(Training, "_after_step", watched)
    monkeypatch.setattr(RoundTraining, "_step", watched_round)
    simulate(config, tmp_path, torch.device("cpu"))
    engine = json.loads((tmp_path / "summary.json").read_text())["engine"]
    assert engine == ("events" if method in UNSTACKED else "stacked")
    if engine == "stacked":
        real = torch.stack([worker[SYNCHRONOUS.index(method)]["iterates"] for worker in on_processes(shape)])
        assert relative(torch.stack(iterates, 1), real) <= 1e-9
