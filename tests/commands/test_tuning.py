"""One command tunes each combination, runs the seeds, and writes the table and the figures."""

import csv

import pytest
from commandline import content, runs, type_in

pytestmark = pytest.mark.multiproc
SMALL = "nodes=4 gpus_per_node=1 epochs=2 model.hidden=[16] device=cpu"


def typed(folder, line, command="run-experiment", status=0):
    done = type_in(*line.split(), cwd=folder, command=command)
    assert done.status == status, done.stdout + done.stderr
    return done


def summaries(folder):
    found = [content(run / "summary.json") for run in runs(folder)]
    return [each for each in found if each.get("trial")], [each for each in found if not each.get("trial")]


@pytest.mark.slow
@pytest.mark.gate
def test_from_the_command_to_the_table_and_the_figures(tmp_path):
    line = f"-m algorithm=dpsgd,allreduce topology=ring,complete {SMALL} launcher=simulated lr=tune tuning.factor=4"
    typed(tmp_path, f"{line} seed=0,1")
    trials, finals = summaries(tmp_path)
    assert len(finals) == 6
    assert {each["seed"] for each in trials} == {1000}
    for final in finals:
        own = [each for each in trials if each["topology"] == final["topology"]]
        best = max(own, key=lambda each: (each["top1_mean_model"], -each["loss_mean_model"]))
        assert min(each["lr"] for each in own) < final["lr"] == best["lr"] < max(each["lr"] for each in own)
        assert "validation" in best["settings"]
        assert "validation" not in final["settings"]
    [table] = tmp_path.glob("results/tables/*.csv")
    assert len(table.read_text().splitlines()) == 1 + 3
    assert table.with_suffix(".tex").exists()
    assert len([*tmp_path.glob("results/figures/*.pdf")]) == 3  # top-1, the training loss and the search
    exported = csv.DictReader(typed(tmp_path, "curves", "experiments").lines)
    assert {row["identity"] for row in exported} == {each["identity"] for each in finals}

    before = {run: (run / "summary.json").stat().st_mtime_ns for run in runs(tmp_path)}
    typed(tmp_path, f"{line} seed=0,1,2")
    assert before == {run: (run / "summary.json").stat().st_mtime_ns for run in before}
    assert [content(run / "summary.json")["seed"] for run in runs(tmp_path) if run not in before] == [2] * 3


def test_a_finished_search_of_some_steps_leaves_no_row_without_a_result(tmp_path):
    typed(tmp_path, "launcher=simulated nodes=2 gpus_per_node=1 steps=4 model.hidden=[4] lr=tune tuning.most_rates=3")
    [row] = csv.DictReader(typed(tmp_path, "table --format csv", "experiments").lines)
    assert not row["reason"]


def test_a_search_from_far_too_high_ends_its_diverged_runs_early(tmp_path):
    line = "problem=quadratic launcher=simulated steps=2000 lr=tune tuning.start=100 tuning.factor=10"
    typed(tmp_path, f"{line} tuning.by=steps evaluation.stop_at=1e-3")
    trials, [final] = summaries(tmp_path)
    assert final["lr"] == 1
    assert sorted(each["lr"] for each in trials if each["diverged_at"]) == [10, 100, 1000]
    assert all(each["iterations"] < 500 for each in trials)


@pytest.mark.slow
def test_no_final_run_follows_if_every_rate_diverges(tmp_path):
    line = "problem=quadratic launcher=simulated steps=500 lr=tune tuning.start=500 tuning.most_rates=3"
    assert "tuning.start" in typed(tmp_path, line, status=1).stdout
    assert summaries(tmp_path)[1] == []
    assert "not tuned: every rate diverged" in typed(tmp_path, "table", "experiments", status=1).stdout


@pytest.mark.slow
def test_the_table_of_a_sweep_has_a_row_for_a_search_without_a_rate(tmp_path):
    line = "-m problem=quadratic problem.L=1,1e6 launcher=simulated steps=100 lr=tune tuning.most_rates=3 seed=0,1"
    typed(tmp_path, line, status=1)
    [table] = tmp_path.glob("results/tables/*.csv")
    for lines in (table.read_text().splitlines(), typed(tmp_path, "table --format csv", "experiments").lines):
        rows = [(row["runs"], row["reason"]) for row in csv.DictReader(lines)]
        assert rows == [("2", ""), ("0", "not tuned: every rate diverged")]


@pytest.mark.slow
def test_real_processes_choose_the_rate_of_the_simulator(tmp_path):
    line = f"algorithm=sgp {SMALL} nodes=2 lr=tune tuning.by=train_loss problem.batched=false"
    found = []
    for launcher in ("local", "simulated"):
        (folder := tmp_path / launcher).mkdir()
        typed(folder, f"{line} launcher={launcher}")
        found.append([sorted((each["lr"], each["train_loss"]) for each in part) for part in summaries(folder)])
    assert found[0] == found[1]


def test_a_dry_run_writes_nothing_and_says_what_slurm_may_cost(tmp_path):
    done = type_in(*f"-m {SMALL} launcher=slurm lr=tune seed=0,1 dry_run=true".split(), cwd=tmp_path)
    assert "3 to 12 tuning runs" in done.stdout
    assert "14 jobs" in done.stdout
    assert not [*tmp_path.iterdir()]


METHOD = """
import os, signal
from dataclasses import dataclass
from pathlib import Path
from distsgd import Stepwise

@dataclass
class Mine(Stepwise):
    async def step(self, worker, s):
        g = await worker.gradient(s.x)
        if {when}:
            {then}
        s.x = await worker.all_reduce(worker.descend(s.x, g), worker.everyone)
        s.k += 1
"""
MINE = "algorithm=mine:Mine problem=quadratic nodes=2 gpus_per_node=1 steps=40 lr=tune tuning.start=2"
BLOWS_UP = "not g.norm() < 1e4"


@pytest.mark.slow_after_first
@pytest.mark.parametrize("launcher", ["simulated", "local"])
def test_a_method_that_raises_has_failed_at_that_rate(tmp_path, launcher):
    (tmp_path / "mine.py").write_text(METHOD.format(when=BLOWS_UP, then="raise FloatingPointError('exploded')"))
    assert "raised an error at 4" in typed(tmp_path, f"{MINE} launcher={launcher}").stdout
    before = {path: path.stat().st_mtime_ns for path in tmp_path.glob("results/runs/*/*/state.json")}
    assert "raised an error at 4" in typed(tmp_path, f"{MINE} launcher={launcher}").stdout
    assert before == {path: path.stat().st_mtime_ns for path in tmp_path.glob("results/runs/*/*/state.json")}
    assert [*tmp_path.glob("results/tables/*.tex")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("when", "then", "said"),
    [
        ("True", "raise KeyError('typo')", "at every rate"),
        (BLOWS_UP, "os.kill(os.getpid(), signal.SIGKILL)", "cannot go on"),
        (BLOWS_UP, "g.new_ones(10**15)", "cannot go on"),
        (BLOWS_UP, "raise OSError(28, 'full')", "cannot go on"),
    ],
)
def test_other_failures_choose_no_rate(tmp_path, when, then, said):
    (tmp_path / "mine.py").write_text(METHOD.format(when=when, then=then))
    assert said in typed(tmp_path, f"{MINE} launcher=simulated tuning.most_rates=4", status=1).stdout
    assert not [*tmp_path.glob("results/tables/*")]


PULLED = """
from dataclasses import dataclass
from distsgd import Stepwise

@dataclass
class Pulled(Stepwise):
    pull: float = 0

    async def step(self, worker, s):
        g = await worker.gradient(s.x) + self.pull * s.x
        s.x = await worker.all_reduce(worker.descend(s.x, g), worker.everyone)
        s.k += 1
"""


def table_in(folder):
    return [*csv.DictReader(typed(folder, "table --format csv", "experiments").lines)]


def test_a_methods_number_and_the_rate_are_chosen_on_the_validation_split(tmp_path):
    (tmp_path / "mine.py").write_text(PULLED)
    line = f"-m algorithm=mine:Pulled {SMALL} launcher=simulated pull=tune lr=tune tuning.most_rates=4 seed=0,1"
    assert "12 to 16 tuning runs" in typed(tmp_path, line).stdout
    trials, finals = summaries(tmp_path)
    assert 12 <= len(trials) <= 16
    assert all("evaluation.validation=0.1" in each["settings"] for each in trials)
    assert not any("event engine" in log.read_text() for log in tmp_path.glob("results/runs/*/*/log/*"))
    best = max(trials, key=lambda each: (each["top1_mean_model"], -each["loss_mean_model"]))
    [row] = table_in(tmp_path)
    assert (row["method"], row["runs"], len(finals)) == ("mine.Pulled (pull=tune)", "2", 2)
    assert (float(row["tuned_lr"]), f"pull={row['tuned_pull']}") == (best["lr"], best["variant"])
    assert "round" not in typed(tmp_path, line).stdout


@pytest.mark.slow
def test_two_searches_with_other_winners_are_not_averaged(tmp_path):
    line = "problem=quadratic algorithm=choco topology=ring nodes=4 gpus_per_node=1 launcher=simulated steps=10"
    for values in ("0.1:0.2", "0.3:0.4"):
        typed(tmp_path, f"{line} algorithm.consensus=tune:{values}")
    assert [(row["tuned_consensus"], row["runs"]) for row in table_in(tmp_path)] == [("0.2", "1"), ("0.4", "1")]


@pytest.mark.slow
def test_a_number_at_which_all_runs_diverge_has_one_row_that_says_so(tmp_path):
    line = "problem=quadratic algorithm=fedprox launcher=simulated steps=500 lr=100 algorithm.mu=tune"
    assert "algorithm.mu=tune:START" in typed(tmp_path, line, status=1).stdout
    [row] = csv.DictReader(typed(tmp_path, "table --format csv", "experiments", status=1).lines)
    assert (row["method"], row["reason"]) == ("fedprox (mu=tune)", "not tuned: every value diverged")


@pytest.mark.slow
def test_real_processes_choose_the_number_of_the_simulator(tmp_path):
    line = f"algorithm=local_sgd {SMALL} nodes=2 period=tune:1:5 tuning.by=loss problem.batched=false"
    found = []
    for launcher in ("local", "simulated"):
        (folder := tmp_path / launcher).mkdir()
        typed(folder, f"{line} launcher={launcher}")
        found.append([sorted((each["variant"], each["train_loss"]) for each in part) for part in summaries(folder)])
    assert found[0] == found[1]
