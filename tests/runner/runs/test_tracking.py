"""Trackers get exactly the run's records, and never affect the run."""

import json
import os
import signal
import subprocess
import sys
from collections import defaultdict
from itertools import accumulate
from pathlib import Path

import numpy as np
import pytest
import torch
from commandline import BIN, SMALL, content, finish, rows, runs, start, the_run, type_in, until
from harness import configure
from refusals import refused

from distsgd.runner.runs import checkpoints, tracking
from distsgd.runner.runs.folder import RunFolder, run_folder
from distsgd.runner.runs.tracker_process import Curves
from distsgd.runner.runs.trackers import TRACKERS
from distsgd.runner.settings.config import CHOICES, freeze
from distsgd.runner.settings.identity import identity
from distsgd.runner.simulator.run import simulate

REAL = (*SMALL, "launcher=local", "nodes=2", "algorithm=sgp")
SIMULATED = (*SMALL, "launcher=simulated", "nodes=2", "gpus_per_node=1")
READ_TRACKIO = """
import json, sys, trackio
[run] = [run for run in trackio.Api().runs("distsgd") if run.name.endswith(sys.argv[1])]
print(json.dumps([run.config, trackio.SQLiteStorage.get_logs("distsgd", run_id=run.id)]))
"""
TRACKIO = pytest.mark.needs("trackio")
each_tracker = pytest.mark.parametrize("name", [pytest.param(n, marks=[TRACKIO] * (n == "trackio")) for n in TRACKERS])


@pytest.fixture(autouse=True)
def without_the_users_accounts(monkeypatch):
    for variable in [variable for variable in os.environ if variable.startswith(("WANDB_", "TRACKIO_"))]:
        monkeypatch.delenv(variable)


def output(*command, **variables):
    offline = {"WANDB_MODE": "offline", "WANDB_ERROR_REPORTING": "false", "HF_HUB_OFFLINE": "1"}
    return subprocess.check_output(command, env=os.environ | offline | variables, text=True)


def from_tensorboard(run):
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

    events = EventAccumulator(str(run / "tensorboard"), purge_orphaned_data=False).Reload()
    return [{"step": each.step, tag: each.value} for tag in events.Tags()["scalars"] for each in events.Scalars(tag)]


def from_wandb(run):
    [folder] = run.glob("wandb/offline-run-*")
    inspect = (BIN / "wandb", "leet", "inspect", "--json", folder)
    stored, summary = json.loads(output(*inspect, "--summary")), RunFolder(run).summary()
    assert stored["config"]["optimizer"] == RunFolder(run).config().optimizer
    assert (stored["state"] == "finished") == bool(summary)
    assert {key: stored["summary"].get(key) for key in summary or {}} == (summary or {})
    return [each["history"]["item"] for each in map(json.loads, output(*inspect).splitlines()) if "history" in each]


def from_trackio(run):
    folder = str(run.parents[2] / "trackio")
    config, points = json.loads(output(sys.executable, "-c", READ_TRACKIO, run.name, TRACKIO_DIR=folder))
    assert config["algorithm._target_"] in RunFolder(run).config().algorithm["_target_"]
    return points


def curves(points, precision):
    found = defaultdict(list)
    for point in points:
        for key, value in point.items():
            if value is not None and ("/" in key or key == "lr"):
                found[key].append((point["step"], precision(value)))
    return found


def assert_same_as_records(name, run):
    steps = [row for row in rows(run / "rank-00000.jsonl") if row["worker"] == 0]
    points = [{"step": row["step"], "loss/training": row["loss"], "lr": row["lr"]} for row in steps]
    for key in ("compute_s", "wait_s", "data_s", "bytes_sent"):
        totals = accumulate(row[key] for row in steps)
        points += [{"step": row["step"], f"total/{key}": total} for row, total in zip(steps, totals, strict=True)]
    for row in rows(run / "evaluations.jsonl"):
        scores = row.keys() - {"step", "epoch", "samples", "time_s", "clock"}
        points.append({"step": row["step"], **{f"evaluation/{key}": row[key] for key in scores}})
    stored = {"tensorboard": from_tensorboard, "wandb": from_wandb, "trackio": from_trackio}[name](run)
    precision = np.float32 if name == "tensorboard" else float
    assert steps
    assert curves(stored, precision) == curves(points, precision)


def prepared(tmp_path, *overrides):
    config = configure(*SIMULATED, *overrides, results_dir=tmp_path)
    run = run_folder(config)
    run.mkdir(parents=True)
    (run / "config.yaml").write_text(freeze(config))
    return config, run


def simulated(tmp_path, *overrides):
    config, run = prepared(tmp_path, *overrides)
    simulate(config, run, torch.device("cpu"))
    return config, run


def succeeds(*typed, cwd):
    done = type_in(*typed, cwd=cwd)
    assert done.status == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize(
    ("typed", "trackers"),
    [
        ("recording.tracker=none", []),
        ("recording.tracker=null", []),
        pytest.param("recording.tracker=trackio", ["trackio"], marks=TRACKIO),
        ("tensorboard=true", ["tensorboard"]),
        ("tensorboard=true recording.tracker=tensorboard", ["tensorboard"]),
        ("tensorboard=true recording.tracker=wandb", ["tensorboard", "wandb"]),
    ],
)
def test_choosing_trackers_keeps_the_identity(typed, trackers):
    config, older = configure(*typed.split()), configure()
    del older["recording"]
    assert (config.trackers, older.trackers) == (trackers, [])
    assert identity(config) == identity(older)


def test_an_unknown_tracker_is_refused():
    assert {*CHOICES["recording.tracker"]} == {*TRACKERS, "none", None}
    with refused("recording.tracker", "mlflow", mentions=TRACKERS):
        configure("recording.tracker=mlflow")


@each_tracker
@pytest.mark.parametrize("more", [(), ("launcher=simulated", "problem=none", "cost=resnet50_v100")])
def test_a_missing_package_is_refused(name, more, monkeypatch):
    monkeypatch.setitem(sys.modules, name, None)
    with refused("recording.tracker", name, mentions=f"distsgd[{name}]"):
        configure(f"recording.tracker={name}", *more)


@pytest.mark.parametrize("key", ["recording", "+recording.project"])
def test_a_wrong_key_is_refused(key):
    with refused(key.lstrip("+"), mentions="tracker"):
        configure(f"{key}=wandb")


def test_a_sweep_over_trackers_is_refused(tmp_path):
    done = type_in("-m", *SIMULATED, "recording.tracker=wandb,tensorboard", cwd=tmp_path)
    assert done.status == 2
    assert "recording.tracker=wandb,tensorboard: " in done.stderr
    assert not runs(tmp_path)


def test_the_refusal_names_the_key_that_was_typed(monkeypatch):
    monkeypatch.setitem(sys.modules, "tensorboard", None)
    with refused("tensorboard", True):
        configure("tensorboard=true", "recording.tracker=wandb")


def test_a_folder_of_logs_is_not_the_package(tmp_path, monkeypatch):
    configure()  # imports what the check needs
    (tmp_path / "wandb").mkdir()
    monkeypatch.delitem(sys.modules, "wandb", raising=False)
    monkeypatch.setattr(sys, "path", [str(tmp_path)])
    with refused("recording.tracker", "wandb"):
        configure("recording.tracker=wandb")


def test_a_row_is_read_once_and_only_when_it_is_complete(tmp_path):
    run = RunFolder(simulated(tmp_path)[1])
    run.evaluations_file.unlink()
    whole, text = [*Curves(run).new_points()], run.rows_file(0).read_text()
    growing, points = Curves(run), []
    for size in range(0, len(text) + 70, 70):
        run.rows_file(0).write_text(text[:size])
        points += growing.new_points()
    assert points == whole != []


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    "code", ["raise OSError", "import os; os.kill(os.getpid(), 9)", "import time; time.sleep(999)"]
)
def test_a_run_survives_a_tracker_that_fails_dies_or_hangs(code, tmp_path, monkeypatch):
    (tmp_path / "wandb.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)
    if "sleep" in code:
        monkeypatch.setattr(tracking, "END_S", 0.5)
    (config, run), (_, plain) = simulated(tmp_path / "a", "recording.tracker=wandb"), simulated(tmp_path / "b")
    for file in ("summary.json", "evaluations.jsonl", "rank-00000.jsonl"):
        assert (run / file).read_text() == (plain / file).read_text()
    [problem] = tracking.problems(config, run)
    assert str(run / "log/wandb.log") in problem


def test_a_run_survives_a_tracker_that_cannot_start(tmp_path):
    config, run = prepared(tmp_path, "recording.tracker=wandb")
    (run / "log/wandb.log").mkdir(parents=True)
    simulate(config, run, torch.device("cpu"))
    assert RunFolder(run).summary()
    assert tracking.problems(config, run)


def test_wandb_is_offline_and_reports_no_errors_before_it_is_imported(tmp_path, monkeypatch):
    (tmp_path / "wandb.py").write_text("import os; exit(os.getenv('WANDB_MODE') + os.getenv('WANDB_ERROR_REPORTING'))")
    monkeypatch.syspath_prepend(tmp_path)
    _, run = simulated(tmp_path, "recording.tracker=wandb")
    assert (run / "log/wandb.log").read_text() == "offlinefalse\n"
    assert "WANDB_MODE" not in os.environ


@pytest.mark.slow
def test_a_wandb_sweep_around_the_run_changes_none_of_its_settings(tmp_path, monkeypatch):
    (tmp_path / "sweep.yaml").write_text("optimizer: {value: adam}\nnodes: {value: 7}\n")
    variables = {"SWEEP_ID": "sweep", "RUN_ID": "theirs", "SWEEP_PARAM_PATH": tmp_path / "sweep.yaml", "RESUME": "must"}
    for name, value in (variables | {"LAUNCH": "true", "CONFIG": '{"optimizer": "adam"}'}).items():
        monkeypatch.setenv(f"WANDB_{name}", str(value))
    _, run = simulated(tmp_path, "recording.tracker=wandb")
    assert from_wandb(run)  # this compares the optimizer's settings
    assert not [*run.glob("wandb/*theirs")]


@pytest.mark.slow
class TestWithTheRealLibraries:
    @each_tracker
    def test_a_sweep_of_simulations(self, name, tmp_path):
        sweep = ("-m", "algorithm=sgp,adpsgd", "cluster.compute.slow={1:3.0}", "record_every=1")
        succeeds(*SIMULATED, *sweep, f"recording.tracker={name}", cwd=tmp_path)
        assert len(runs(tmp_path)) == 2
        for run in runs(tmp_path):
            assert_same_as_records(name, run)
        assert [path.name for path in tmp_path.iterdir()] == ["results"]

    @pytest.mark.parametrize("more", [("problem=none", "cost=resnet50_v100"), ("optimizer.lr=1e5",)])
    def test_two_trackers_for_a_run_without_finite_losses(self, more, tmp_path):
        both = ("tensorboard=true", "recording.tracker=wandb")
        succeeds("launcher=simulated", "nodes=2", "epochs=3", *both, *more, cwd=tmp_path)
        assert rows(the_run(tmp_path) / "rank-00000.jsonl")[-1]["loss"] is None
        for name in ("tensorboard", "wandb"):
            assert_same_as_records(name, the_run(tmp_path))

    @each_tracker
    @pytest.mark.multiproc
    def test_a_resumed_run_has_each_step_once(self, name, tmp_path):
        typed = (*REAL, "checkpoint_every=30", f"recording.tracker={name}")
        succeeds(*typed, cwd=tmp_path)
        assert_same_as_records(name, the_run(tmp_path))
        lose_the_end(the_run(tmp_path))
        assert "resumes from step 30" in succeeds(*typed, cwd=tmp_path)
        assert_same_as_records(name, the_run(tmp_path))

    @pytest.mark.multiproc
    @TRACKIO
    def test_a_run_from_before_the_key_resumes_with_a_tracker(self, tmp_path):
        succeeds(*REAL, "checkpoint_every=30", cwd=tmp_path)
        run = RunFolder(the_run(tmp_path))
        run.config_file.write_text(freeze({key: value for key, value in run.config().items() if key != "recording"}))
        lose_the_end(run.path)
        assert "resumes from step 30" in succeeds(*REAL, "recording.tracker=trackio", cwd=tmp_path)
        assert_same_as_records("trackio", run.path)

    @pytest.mark.multiproc
    def test_a_halted_run_keeps_its_curves_and_leaves_no_process(self, tmp_path):
        process = start(*REAL, "epochs=10000", "checkpoint_every=30", "recording.tracker=wandb", cwd=tmp_path)
        until(lambda: any(map(checkpoints.newest, runs(tmp_path))), "it has a checkpoint")
        os.kill(content(the_run(tmp_path) / "attempts.json")["pid"], signal.SIGUSR2)
        finish(process)
        assert_same_as_records("wandb", the_run(tmp_path))

    def test_repeating_a_command_with_a_tracker_copies_the_finished_run_once(self, tmp_path):
        succeeds(*SIMULATED, cwd=tmp_path)
        run, typed = the_run(tmp_path), (*SIMULATED, "recording.tracker=tensorboard")
        written = (run / "summary.json").stat().st_mtime_ns
        (log := run / "log/tensorboard.log").mkdir(parents=True)
        assert "tensorboard could not start" in succeeds(*typed, cwd=tmp_path)
        log.rmdir()
        assert "copied to tensorboard" in succeeds(*typed, cwd=tmp_path)
        assert "copied" not in succeeds(*typed, cwd=tmp_path)
        assert (run / "summary.json").stat().st_mtime_ns == written
        assert_same_as_records("tensorboard", run)

    @TRACKIO
    def test_a_failed_copy_is_reported_and_made_later(self, tmp_path):
        (tmp_path / "trackio").mkdir()
        (tmp_path / "trackio/distsgd.lock").mkdir()  # trackio cannot write, and only warns
        config, run = simulated(tmp_path, "recording.tracker=trackio")
        assert tracking.problems(config, run)
        (tmp_path / "trackio/distsgd.lock").rmdir()
        assert tracking.catch_up(config, run) == ["trackio"]
        assert tracking.catch_up(config, run) == tracking.problems(config, run) == []
        assert_same_as_records("trackio", run)


def lose_the_end(run: Path):
    """Make a finished run look as if it had been killed after its last row."""
    (run / "summary.json").unlink()
    RunFolder(run).write_state("interrupted")
