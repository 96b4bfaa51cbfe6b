"""Checkpoints by time change no bit of a run, whether or not it resumes from one."""

import errno
import shutil
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from harness import SMALL, configure, run_processes
from methods import CPU, exact
from refusals import refused
from safetensors.torch import load_file
from test_elastic import BATCH_NORM, elastically
from test_own_connections import own_folder

from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.identity import identity
from distsgd.runner.training import checkpointing
from distsgd.runner.training.train import train

ALWAYS = "checkpoint_every_s=1e-6"
WIDE = (*SMALL, "model.hidden=[1024,512]", "steps=30", "nodes=3")  # DDP gives it several buckets
LINES = {
    "allreduce": WIDE,
    "one worker": (*WIDE, "algorithm=local_sgd", "nodes=1", "gpus_per_node=3"),
    "overlap": (*WIDE, "algorithm=osgp"),
    "BatchNorm": ("model=resnet20", *BATCH_NORM, "steps=8", "nodes=3", "device=cpu"),
}


def keeping_checkpoints(how, *arguments):
    with mock.patch.object(checkpointing, "shutil"):
        how(*arguments)


def weights(folder):
    [file] = folder.rglob("*.safetensors")
    return {name: each.numpy().tobytes() for name, each in load_file(file).items()}


@pytest.mark.multiproc
@pytest.mark.slow_after_first
@pytest.mark.parametrize("name", LINES)
def test_saving_and_resuming_change_no_bit(name, tmp_path_factory):
    plain, saving = (tmp_path_factory.mktemp("run") for _ in range(2))
    never, always = (exact(configure(*LINES[name], word)) for word in ("checkpoint_every_s=null", ALWAYS))
    assert identity(never) == identity(always)
    run_processes(keeping_checkpoints, 3, train, never, plain, CPU)
    run_processes(keeping_checkpoints, 3, train, always, saving, CPU)
    assert (len(checkpoints.steps(plain)), len(checkpoints.steps(saving))) == (0, 2)
    assert weights(saving) == weights(plain)

    next(saving.rglob("*.safetensors")).unlink()
    run_processes(train, 3, always, saving, CPU)
    assert weights(saving) == weights(plain)
    assert RunFolder(saving).summary()["bytes_sent"] == RunFolder(plain).summary()["bytes_sent"]
    assert not checkpoints.steps(saving)


@pytest.mark.multiproc
@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", ["adpsgd", "downpour"])
def test_an_asynchronous_run_saves_and_resumes(method, tmp_path):
    config = configure(*SMALL, f"algorithm={method}", "nodes=2", "steps=30", ALWAYS)
    run_processes(keeping_checkpoints, config.processes, train, config, tmp_path, CPU)
    assert checkpoints.newest(tmp_path)["by_time"]
    run_processes(train, config.processes, config, tmp_path, CPU)
    assert RunFolder(tmp_path).summary()["restarts"] == 1


@pytest.mark.multiproc
@pytest.mark.slow
@pytest.mark.parametrize("method", ["allreduce", "local_sgd", "sgp"])
def test_the_first_elastic_worker_saves_for_all(method, tmp_path_factory):
    plain, saving = (tmp_path_factory.mktemp("run") for _ in range(2))
    line = (*WIDE, f"algorithm={method}", "failures.collective=continue")
    run_processes(elastically, 3, configure(*line), plain)
    run_processes(keeping_checkpoints, 3, elastically, configure(*line, ALWAYS), saving)
    assert checkpoints.newest(saving)["by_time"]
    assert weights(saving) == weights(plain)


def on_separate_disks(never, always, root):
    plain, saving, resumed = (own_folder(root / name) for name in ("plain", "saving", "resumed"))
    elastically(never, plain)
    keeping_checkpoints(elastically, always, saving)
    shutil.copytree(saving / "checkpoints", resumed / "checkpoints")
    elastically(always, resumed, checkpoints.steps(resumed)[0])
    return weights(plain) == weights(saving) == weights(resumed)


@pytest.mark.multiproc
@pytest.mark.slow
def test_machines_without_gloo_save_at_one_step(tmp_path):
    assert all(run_processes(on_separate_disks, 3, configure(*WIDE), configure(*WIDE, ALWAYS), tmp_path))


def with_one_full_disk(config, folder):
    full = OSError(errno.ENOSPC, "No space left on device")
    with mock.patch("torch.save", side_effect=full if dist.get_rank() else torch.save) as save:
        train(config, folder, CPU)
    return save.called


@pytest.mark.multiproc
def test_a_run_outlives_a_checkpoint_that_does_not_fit(tmp_path):
    assert all(run_processes(with_one_full_disk, 2, configure(*SMALL, "nodes=2", "steps=100", ALWAYS), tmp_path))
    assert RunFolder(tmp_path).status() == "finished"
    assert not [*tmp_path.glob("checkpoints/*")]


@pytest.mark.parametrize(("value", "launcher"), [(0, "local"), (-1, "local"), (5, "simulated problem=none")])
def test_an_interval_without_meaning_is_refused(value, launcher):
    with refused("checkpoint_every_s", float(value)):
        configure(f"checkpoint_every_s={value}", *f"launcher={launcher}".split())
