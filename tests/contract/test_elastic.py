"""Without failures, failures.collective=continue changes no bit on real processes."""

import contextlib
import os
from pathlib import Path
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from harness import SMALL, configure, run_processes
from methods import CPU, SURVIVORS, exact
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.core.elastic import membership as team
from distsgd.core.elastic import timing
from distsgd.core.elastic.joining import join
from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.runner.runs.files import read_rows
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.training.elastic import Incarnation
from distsgd.runner.training.train import train

RING = ("topology=ring",)
GOSSIP = {"sgp": (), "osgp": (), "dpsgd": RING, "qg_dsgdm": RING, "noloco": ("algorithm.period=4",)}
BATCH_NORM = ("dataset=synthetic", "dataset.train_samples=96", "dataset.test_samples=9", "dataset.shape=[3,8,8]")
METHODS = SURVIVORS | {option: (f"algorithm={option}", *typed) for option, typed in GOSSIP.items()}
CASES = {name: (*SMALL, *typed, "steps=14") for name, typed in METHODS.items()} | {
    "several buckets": ("algorithm=allreduce", "model.hidden=[1024,512]", "device=cpu", "steps=14"),
    "BatchNorm": ("algorithm=local_sgd", "model=resnet20", *BATCH_NORM, "evaluation.batch_norm=average", "steps=8"),
}


def elastically(config, folder, checkpoint=None):
    seat = team.PeerSettings(Rendezvous(folder), dist.get_rank(), config.workers, "127.0.0.1", 60, 60)
    with (
        mock.patch.object(timing, "LONGEST_BEAT_S", 0.02),
        contextlib.closing(Incarnation(config, RunFolder(folder), CPU, seat.rank)) as life,
    ):
        members, start = join(seat, lambda: checkpoint, lambda: False)
        life.live(members, start)
        dist.barrier()


def both_ways(configs, folder):
    for name, config in configs.items():
        plain, elastic = (Path(folder, name, each) for each in ("plain", "elastic"))
        for each in (plain, elastic):
            each.mkdir(parents=True, exist_ok=True)
        train(config, plain, CPU)
        elastically(config, elastic)


@pytest.mark.slow
@pytest.mark.multiproc
def test_without_failures_three_processes_compute_the_same_bits(tmp_path):
    shared = ("nodes=3", "algorithm.worker=gpu", "evaluation.every_steps=6", "failures.collective=continue")
    lines = {name: [word for word in typed if word != "evaluation.every=1000"] for name, typed in CASES.items()}
    configs = {name: exact(configure(*typed, *shared)) for name, typed in lines.items()}
    run_processes(both_ways, 3, configs, str(tmp_path))
    for name in CASES:
        plain, elastic = (
            [{**row, "time_s": 0, "bytes_sent": 0} for row in read_rows(tmp_path / name / each / "evaluations.jsonl")]
            for each in ("plain", "elastic")
        )
        assert len(plain) > 2
        assert plain == elastic, name
        ours, theirs = (RunFolder(tmp_path / name / each).summary() for each in ("elastic", "plain"))
        assert (ours["present_share"], ours["steps_lost"], ours["time_lost_s"]) == (1, 0, 0)
        assert ours["bytes_sent"] == pytest.approx(theirs["bytes_sent"], rel=0.2), name


@pytest.mark.multiproc
def test_a_checkpoint_with_a_part_for_each_worker_resumes_exactly(tmp_path):
    """Emulated runs of release 2 wrote such checkpoints, also in the middle of a block."""
    config = configure(*SMALL, "algorithm=diloco", "nodes=3", "steps=14", "checkpoint_every=10")
    run_processes(train, 3, config, tmp_path, CPU)
    run = RunFolder(tmp_path)
    whole = run.summary()
    run.summary_file.unlink()
    run_processes(elastically, 3, config, tmp_path, 10)
    assert run.summary()["loss_mean_model"] == whole["loss_mean_model"]


def with_reversed_hooks(folder):
    """Worker 1's gradients become ready in another order, as after compiling."""
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    torch.manual_seed(0)
    model = nn.ParameterList(torch.randn(size) for size in (200_000, 300_000, 5, 100_000))
    optimizer = torch.optim.SGD(model.parameters(), lr=1)
    optimizer, start = DistributedOptimizer(optimizer, model, elastic=folder), [each.detach().clone() for each in model]
    for _ in optimizer.steps(3):
        terms = [*enumerate(model)][:: 1 if optimizer.rank else -1]
        sum(weight * each.sum() for weight, each in terms).backward()
        optimizer.step()
        optimizer.zero_grad()
    optimizer.finish()
    return [float((before - each.detach()).mean()) for before, each in zip(start, model, strict=True)]


@pytest.mark.multiproc
def test_gradients_of_different_parameters_are_never_added(tmp_path):
    assert run_processes(with_reversed_hooks, 2, tmp_path) == [pytest.approx([0, 3, 6, 9], abs=1e-4)] * 2
