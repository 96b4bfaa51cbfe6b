"""Measures the memory of each phase in a worker's life."""

import os
import sys
import tempfile
import time
from pathlib import Path

import torch

from peers.forks import Forks
from peers.resident import Meter
from peers.training import Case, Training

PHASES = ["start", "steps", "state_dict", "save", "resume", "donor", "newcomer", "finish"]
HELD, AVERAGED = "held", "averaged"
Bytes = dict[str, int]


def memory(case: Case, checkpoints: bool) -> Bytes:
    """Return the most that any process needs in each phase. Without `checkpoints`, there is no `save` or `resume`."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        with Forks() as forks:
            started = [forks.start(_first_life, case, rank, folder, checkpoints) for rank in case.ranks]
            found = []
            if case.row.is_elastic:
                found.append(forks.result(victim := started.pop()))
                forks.kill(victim)
                started.append(forks.start(_returning, case, folder))
            found += map(forks.result, started)
        if case.row.is_ours and checkpoints:
            with Forks() as forks:
                found += map(forks.result, [forks.start(_resumed, case, rank, folder) for rank in case.ranks])
    return {phase: max(each.get(phase, 0) for each in found) for phase in set().union(*found)}


def _first_life(case: Case, rank: int, folder: Path, checkpoints: bool) -> Bytes:
    _save_quickly()
    meter = Meter()
    training = Training(case, rank, folder / "first")
    training.step()  # fills the optimizer's state
    with meter.phase("start"):
        training.start()
        for _ in training.steps(0, 1):
            training.step()
    with meter.phase("steps"):
        end = 4 if case.row.period <= 2 else case.row.period + 3  # two outer steps, or a first fragment's second mean
        for _ in training.steps(1, end):
            training.backward()
            meter.note(HELD)
            training.update()
    optimizer, local = training.loop.optimizer, training.local
    with meter.phase("state_dict"), Path(os.devnull).open("wb") as nowhere:
        torch.save(
            optimizer.state_dict() if optimizer else [local.model.state_dict(), local.inner.state_dict()], nowhere
        )
    if optimizer is None:
        return meter.bytes
    with meter.phase(AVERAGED), optimizer.averaged():
        pass
    if checkpoints:
        with meter.phase("save"):
            optimizer.save(folder / "checkpoint")
    if case.row.is_elastic:
        if rank == case.ranks[-1]:
            _wait_for(folder / "saved")
            return meter.bytes  # and it is killed
        (folder / "saved").touch()
        with meter.phase("donor"):
            _wait_for(folder / "restarted")
            for _ in training.steps(end, sys.maxsize):
                training.step()
                if (folder / "end").is_symlink():
                    break
            _train_to_the_end(training, folder)
    with meter.phase("finish"):
        optimizer.finish()
    return meter.bytes


def _returning(case: Case, folder: Path) -> Bytes:
    """Run the same script again, as after a restart. It loads the checkpoint, and then gets the living state."""
    meter = Meter()
    training = Training(case, case.ranks[-1], folder / "first")
    with meter.phase("newcomer"):
        training.start()
        optimizer = training.loop.optimizer
        assert optimizer is not None
        optimizer.load(folder / "checkpoint")
        (folder / "restarted").touch()
        joined = next(optimizer.steps(sys.maxsize))
        (folder / "end").symlink_to(str(joined + 3))  # a link appears together with its text
        training.step()
        _train_to_the_end(training, folder)
    with meter.phase("finish"):
        optimizer.finish()
    return meter.bytes


def _resumed(case: Case, rank: int, folder: Path) -> Bytes:
    meter = Meter()
    training = Training(case, rank, folder / "resumed")
    with meter.phase("resume"):
        training.start()
        optimizer = training.loop.optimizer
        assert optimizer is not None
        has_loaded = optimizer.load(folder / "checkpoint")
        assert has_loaded
        for _ in optimizer.steps(int(optimizer.stats()["steps"]) + 2):
            training.step()
    return meter.bytes


def _save_quickly() -> None:
    """Leave out the checksums and the wait for the disk. Neither takes any memory."""
    torch.serialization.set_crc32_options(False)
    vars(os)["fsync"] = lambda _: None


def _train_to_the_end(training: Training, folder: Path) -> None:
    for _ in training.steps(0, int((folder / "end").readlink().name)):
        training.step()


def _wait_for(file: Path) -> None:
    while not file.exists():
        time.sleep(0.02)
