"""Finish a run without starting a command, and compare a model with the run's score."""

import errno
import os

import pytest
import torch
import torch.distributed as dist
from harness import configure
from rank_pool import run_processes
from torch import nn

from distsgd.core import weights_file
from distsgd.core.real.store import default_store
from distsgd.runner import data
from distsgd.runner.launchers.planned_runs import open_folder
from distsgd.runner.runs.folder import RunFolder, run_folder
from distsgd.runner.runs.metrics import score_key
from distsgd.runner.simulator.run import simulate
from distsgd.runner.training.train import train

CPU = torch.device("cpu")
VIRTUAL = "launcher=simulated gpus_per_node=1 save_model=true"


def train_in_pool(config, folder, is_full):
    with pytest.MonkeyPatch.context() as patch:
        if is_full:
            patch.setattr(weights_file, "write", no_room)
        train(config, folder, CPU)
    default_store().delete_key("checkpoint")  # a real run has a store of its own
    dist.barrier()


def no_room(path, *_):
    path.write_bytes(b"half a model")
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def finished(results, line, is_full=False):
    config = configure(*line.split(), results_dir=results)
    open_folder(folder := run_folder(config), config, [])
    if config.launcher.simulated:
        threads = torch.get_num_threads()
        simulate(config, folder, CPU)
        torch.set_num_threads(threads)
    else:
        run_processes(train_in_pool, config.processes, config, folder, is_full)
    RunFolder(folder).write_state("finished")
    return config, folder


def assert_has_score(model, folder, of="mean"):
    """The tolerance is for the order of adding."""
    run = RunFolder(folder)
    [(images, labels)] = data.load(run.config().dataset).test_batches(1000)
    with torch.no_grad():
        loss = float(nn.functional.cross_entropy(model.eval()(images), labels))
    assert loss == pytest.approx(run.summary()[score_key("loss", of)], rel=1e-6)
