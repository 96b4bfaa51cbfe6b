"""Today's code opens and continues the files that each release wrote. These tests need no git history.

What is loaded must be exact. What is computed may differ in its last digits, as it does on another CPU.
"""

import os
import shutil
import sys
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest
import torch
from archived import RUNS, SAVED_STEP, STEPS, Loop
from buckets import server, url
from continued import numbers
from rank_pool import run_processes
from releases import EIGHTH, FIFTH, FOURTH, RELEASES, SEVENTH, SIXTH, THIRD, upgrade_imports, written_by
from safetensors.torch import load_file
from typed import said

import distsgd
from distsgd.core.elastic import timing
from distsgd.core.meeting.bucket import Bucket
from distsgd.core.meeting.server import Server
from distsgd.core.network.sockets import Address
from distsgd.runner.main import main
from distsgd.runner.runs import configured
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.metrics import with_todays_names
from distsgd.runner.training.train import train

__all__ = ["server", "url"]

pytestmark = [pytest.mark.multiproc, pytest.mark.slow, pytest.mark.gate]
UPGRADE_STEPS = {"batch_norm": ["evaluation.batch_norm=own"]}  # see CHANGELOG.md


@pytest.fixture(autouse=True)
def _in_the_users_folder(commit, tmp_path, monkeypatch):
    shutil.copytree(Path(__file__).parent / "users", tmp_path, dirs_exist_ok=True)
    upgrade_imports(tmp_path)
    with written_by(commit) as files:
        files.extractall(tmp_path, filter="data")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")


def close_to(expected):
    return pytest.approx(expected, rel=1e-5, abs=1e-6)


def stored_weights(rank):
    return torch.load(f"weights-{rank}.pt")


@pytest.mark.parametrize(("commit", "name"), [(commit, name) for commit in RELEASES for name in RUNS[commit]])
def test_a_run_is_found_and_resumes_from_its_checkpoint(commit, name):
    line = (*RUNS[commit][name], f"results_dir={name}", *UPGRADE_STEPS.get(name, ()))
    [run] = Path(name).glob("runs/*/*/")
    whole = numbers(run)
    assert distsgd.Run(run).state == "finished"
    is_corrected = any(word.startswith("clients=") for word in line)  # so only its stored settings continue it
    assert ("made again, because each worker drew" if is_corrected else "already finished") in said(main, *line)

    (run / "summary.json").unlink()
    RunFolder(run).write_state("running")
    if is_corrected:
        config = configured.whole(RunFolder(run).config_file)
        run_processes(train, config.ranks, config, run.absolute(), torch.device("cpu"))
        assert RunFolder(run).summary()["restarts"] > 0
    else:
        assert f"from step {SAVED_STEP}" in said(main, *line)
    assert whole[0][-1]["step"] > SAVED_STEP
    for rows, old_rows in zip(numbers(run), whole, strict=True):
        for row, old in zip(rows, old_rows, strict=True):
            row, old = with_todays_names(row), with_todays_names(old)
            for key, value in old.items():
                is_computed = isinstance(value, float) and old["step"] >= SAVED_STEP
                assert row[key] == (close_to(value) if is_computed else value), (key, old["step"])


@pytest.mark.parametrize("commit", [FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH])
def test_the_model_of_a_run_opens():
    [folder] = Path("diloco").glob("runs/*/*/")
    weights = distsgd.Run(folder).model().state_dict()
    torch.testing.assert_close(weights, load_file(folder / "model.safetensors"), rtol=0, atol=0)


def resumed(folder=None):
    """Resume from what `save` wrote, or else from a `state_dict`. Return the weights then and at the end."""
    loop = Loop(compression="top_k")
    if folder is None:
        optimizer, scheduler = torch.load(f"state-{loop.optimizer.rank}.pt")
        loop.optimizer.load_state_dict(optimizer)
        loop.scheduler.load_state_dict(scheduler)
    else:
        assert loop.optimizer.load(folder, loop.scheduler)
    loaded = loop.weights()
    assert loop.finish() == [*range(SAVED_STEP, STEPS)]
    return loaded, loop.weights()


def check_weights(results):
    for rank, (loaded, last) in enumerate(results):
        assert loaded == stored_weights(rank)["saved"]
        assert last == close_to(stored_weights(rank)["end"])


@pytest.mark.parametrize("commit", [THIRD, FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH])
def test_a_loop_resumes_from_its_state():
    check_weights(run_processes(resumed, 2))


@pytest.mark.parametrize("commit", [FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH])
def test_a_loop_resumes_from_its_folder():
    check_weights(run_processes(resumed, 2, "saved"))
    average = [value for each in torch.load("saved/model.pt").values() for value in each.flatten().tolist()]
    assert average == stored_weights(0)["average"]


def resumed_from_a_bucket(url, variables):
    os.environ.update(variables)
    if torch.distributed.get_rank() == 0:
        with closing(Bucket(url)) as bucket:
            for path in filter(Path.is_file, Path("bucket").rglob("*")):
                bucket.put(str(path.relative_to("bucket")), path.read_bytes())
    torch.distributed.barrier()
    return resumed(url)


@pytest.mark.parametrize("commit", [FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH])
def test_a_loop_resumes_from_its_bucket(server, url):
    # A process that has used a bucket cannot fork others that use one, so these processes are not kept.
    check_weights(run_processes(resumed_from_a_bucket, 2, url, server.environment, fresh=True))


def late_weights(place):
    """The worker does not wait for others to begin a new training."""
    with mock.patch.object(timing, "START_S", 0):
        loop = Loop(elastic=place, rank=1, workers=2)
        with pytest.warns(UserWarning, match="has finished"):
            assert loop.finish() == []
    return loop.weights()


@pytest.mark.parametrize("commit", [THIRD, FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH])
def test_a_late_worker_takes_the_final_model_from_a_folder():
    assert late_weights("finished") == stored_weights(1)["folder"]


@pytest.mark.parametrize("commit", [FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH])
def test_a_late_worker_takes_the_final_model_from_a_server(monkeypatch):
    monkeypatch.setenv("DISTSGD_SECRET", os.urandom(32).hex())
    with closing(Server(Address("127.0.0.1", 0), Path("served").absolute())) as meeting:
        assert late_weights(f"tcp://127.0.0.1:{meeting.port}") == stored_weights(1)["server"]
