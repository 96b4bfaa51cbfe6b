"""A run without a summary is shown with the settings and the status that it has."""

from __future__ import annotations

import contextlib

import pytest
from harness import configure

from distsgd.runner.commands import options
from distsgd.runner.launchers.planned_runs import open_folder
from distsgd.runner.machine import locks
from distsgd.runner.runs.finding import find_runs
from distsgd.runner.runs.folder import RunFolder, run_folder


@pytest.mark.parametrize(
    ("typed", "key", "expected"),
    [
        ("algorithm=diloco", "method", "diloco"),
        ("algorithm=diloco algorithm.outer_momentum=0.123", "method", "diloco (outer_momentum=0.123)"),
        ("algorithm=sgp algorithm.overlap=1", "method", "sgp (overlap=1)"),
        ("compression=top_k", "method", "allreduce (compression=top_k)"),
        ("model.hidden=[16] optimizer.lr=0.3", "settings", "model.hidden=[16], optimizer.lr=0.3"),
    ],
)
def test_an_unfinished_run_has_its_own_settings(tmp_path, typed, key, expected):
    config = configure(*typed.split(), "nodes=2", results_dir=tmp_path)
    open_folder(run_folder(config), config, [])
    [run] = find_runs(tmp_path)
    assert run.values[key] == expected


def test_a_run_is_being_prepared_only_while_its_launcher_holds_it(tmp_path):
    config = configure("nodes=2", results_dir=tmp_path)
    folder = run_folder(config)
    with locks.lock(folder):
        open_folder(folder, config, [])
        RunFolder(folder).state_file.unlink()
        assert find_runs(tmp_path)[0].status == "unknown"
    assert find_runs(tmp_path)[0].status == "interrupted"
    locks.lock_file(folder).touch()  # as a killed launcher leaves it
    assert find_runs(tmp_path)[0].status == "interrupted"


def test_ctrl_c_before_sbatch_leaves_no_run_queued(tmp_path):
    config = configure("nodes=2", results_dir=tmp_path)
    with contextlib.suppress(KeyboardInterrupt), locks.lock(run_folder(config)):
        open_folder(run_folder(config), config, [], "queued")
        raise KeyboardInterrupt
    assert find_runs(tmp_path)[0].status == "interrupted"


def test_a_class_has_its_own_folder_and_is_also_found_by_the_option_it_replaced(tmp_path, capsys):
    config = configure("algorithm._target_=distsgd.algorithms.local_sgd.LocalSGD", "nodes=2", results_dir=tmp_path)
    open_folder(run_folder(config), config, [])
    for [run] in (options.read(tmp_path, "allreduce", None), options.choose(tmp_path, ["allreduce"], None)[0]):
        assert run.group == "algorithms.local_sgd.LocalSGD"
    assert capsys.readouterr().err.count("allreduce has no runs; using those of algorithms.local_sgd.LocalSGD") == 2
