"""Evaluations hold what a method records, the gradient's norm and the training top-1, and begin at step 0."""

import math

import pytest
import torch
from harness import configure, run_processes
from recording_methods import Drifting
from test_runtimes_agree import recorded, train_in
from test_stacked import SMALL, assert_same_records, make

import distsgd
from distsgd.errors import ConfigError, RunFailedError
from distsgd.runner.report import curves, figures, frames, tables
from distsgd.runner.runs import own_values
from distsgd.runner.runs.finding import find_runs
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.config import freeze
from distsgd.runner.settings.identity import identity
from distsgd.runner.simulator.run import simulate
from distsgd.runner.simulator.stacked import stack
from distsgd.runner.simulator.task import Task

CPU = torch.device("cpu")
DRIFTING, RANKED, SERVED = (f"algorithm=recording_methods:{each}" for each in ("Drifting", "Ranked", "Served"))
SHORT = "steps=19 evaluation.every_steps=6 batch_size=8 model.hidden=[8] device=cpu"

pytestmark = pytest.mark.usefixtures("one_thread")


def column(rows, name):
    return [row.get(name) for row in rows]


def test_both_engines_record_the_same(tmp_path):
    assert_same_records(tmp_path, f"{SMALL} {DRIFTING}")


def test_an_evaluation_has_the_latest_values_and_the_norm_of_its_step(tmp_path):
    [(summary, rows, _)] = make(tmp_path, [f"{SMALL} {DRIFTING}"])
    assert column(rows, "step") == [0, 6, 12, 18, 19]
    assert column(rows, "counter") == [None, 6, 12, 18, 19]
    assert column(rows, "drift")[:2] == [None, None]
    assert rows[2]["drift"] != rows[3]["drift"] == rows[4]["drift"] == summary["drift"]
    assert column(rows[1:], "batch_gradient_norm") == pytest.approx(column(rows[1:], "length"), rel=1e-12)
    assert summary["recorded"] == "counter,drift,length"


def test_a_run_keeps_its_values_when_others_leave_the_stack(tmp_path):
    lines = [f"{SMALL} {DRIFTING} steps=40 evaluation.patience=1 optimizer.lr={lr}" for lr in (1e-12, 0.1)]
    (stopped, *_), (_, rows, _) = make(tmp_path / "both", lines)
    assert stopped["stopped_at"] == 12 < rows[-1]["step"]
    assert rows == make(tmp_path / "one", lines[1:])[0][1]


def test_a_stack_that_resumes_keeps_its_values(tmp_path, monkeypatch):
    line, save = f"{SMALL} {DRIFTING} checkpoint_every_s=0.000001", stack._save_checkpoint

    def save_and_end(training, *arguments):
        save(training, *arguments)
        if training.worker.progress >= 9:
            raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(stack, "_save_checkpoint", save_and_end)
        with pytest.raises(KeyboardInterrupt):
            make(tmp_path / "resumed", [line])
    assert make(tmp_path / "resumed", [line])[0][1] == make(tmp_path / "whole", [line])[0][1]


def on_both(folder, line):
    """Return the evaluations on real processes and in the event engine."""
    real, virtual, config = folder / "real", folder / "virtual", configure(*SHORT.split(), *line.split())
    real.mkdir()
    virtual.mkdir()
    run_processes(train_in, config.ranks + config.servers, config, str(real))
    simulate(configure(*SHORT.split(), *line.split(), "launcher=simulated", "problem.batched=false"), virtual, CPU)
    return recorded(real)[0], recorded(virtual)[0]


@pytest.mark.multiproc
@pytest.mark.parametrize("line", [f"{DRIFTING} nodes=2 gpus_per_node=1", f"{RANKED} nodes=3 gpus_per_node=1"])
def test_real_processes_record_the_same(line, tmp_path):
    real, virtual = on_both(tmp_path, line)
    assert real == virtual
    assert real[-1].get("own_rank", 1.5) == 1.5


@pytest.mark.multiproc
def test_asynchronous_workers_and_servers_record(tmp_path):
    for rows in on_both(tmp_path, f"{SERVED} nodes=2 gpus_per_node=1 algorithm.budget=equal"):
        assert column(rows, "step") == [0, 6, 12, 18, 19]
        assert (rows[0]["top1_centre"], rows[0]["bytes_sent"]) == (rows[0]["top1_mean_model"], 0)
        assert (rows[-1]["own_rank"], rows[-1]["of_server"]) == (0.5, 7)
        assert rows[-1]["batch_gradient_norm"] > 0


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("name=lr", "such as my_lr"),
        ("name=top1", "such as my_top1"),
        ("name=drift_best", "such as my_drift"),
        ("name=a-b", "is not a name"),
        ("is_vector=true", "takes one real number.*shape"),
    ],
)
def test_a_wrong_value_is_refused(setting, message, tmp_path):
    with pytest.raises(RunFailedError, match=message):
        make(tmp_path, [f"{SMALL} {RANKED} algorithm.{setting}"])


def test_a_run_without_numbers_records_none(tmp_path):
    simulate(configure("launcher=simulated", "problem=none", "cost=resnet50_v100", "steps=9", DRIFTING), tmp_path, CPU)
    assert "recorded" not in RunFolder(tmp_path).summary()


def test_the_first_evaluation_scores_the_initial_model(tmp_path):
    [(_, [first, *_], _)] = make(tmp_path, [line := f"{SMALL} algorithm=sgp evaluation.train_samples=100000"])
    task = Task(configure(*line.split()), CPU)
    problem, dataset = task.replicas.problem, task.dataset
    score = problem.evaluate(problem.x0, dataset.test_batches(500, 0, 1))
    task.replicas.close()
    assert (first["step"], first["time_s"], first["bytes_sent"], first["consensus_distance"]) == (0, 0, 0, 0)
    assert first["loss_mean_model"] == pytest.approx(score.loss / score.samples, rel=1e-12)
    assert (first["train_top1"] * dataset.train_size) == pytest.approx(round(first["train_top1"] * dataset.train_size))


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    results = tmp_path_factory.mktemp("results")
    for method in (DRIFTING, RANKED, "algorithm=sgp"):
        config = configure(*SMALL.split(), method, results_dir=results)
        folder = RunFolder(results / "runs" / "all" / identity(config))
        folder.log_folder.mkdir(parents=True)
        folder.config_file.write_text(freeze(config))
        simulate(config, folder.path, CPU)
    return sorted(find_runs(results), key=lambda run: run.values["algorithm"])


def test_no_other_name_is_free_for_a_method(runs):
    assert {*frames.summaries(runs[-1:])[0], *figures.Y_AXES, *frames.SETTINGS} <= own_values.TAKEN


def test_tables_show_recorded_values(runs):
    made = tables.comparison(frames.summaries(runs), by=None, values=["counter", "counter_last2", "lost", "train_top1"])
    drifting, ranked, sgp = ([cell.value for cell in row[-4:]] for row in made.rows)
    assert drifting[:3] == [19, 18.5, None]
    assert math.isnan(ranked[2])
    assert sgp == [None, None, None, runs[-1].summary["train_top1"]]


@pytest.mark.parametrize(("y", "first"), [("drift", 12), ("batch_gradient_norm", 6), ("train_top1", 0), ("loss", 0)])
def test_a_curve_begins_with_its_first_value(runs, y, first):
    figure, _, _ = figures.draw(runs[:1], x="step", y=y, by=None)
    [line] = figure.axes[0].lines
    assert line.get_xdata()[0] == pytest.approx(first)
    assert "diverged" not in line.get_label()


def test_the_csv_has_recorded_values_and_a_misspelt_one_is_refused(runs):
    assert {"drift", "train_top1", "batch_gradient_norm"} <= {*curves.csv_of(runs)[0].splitlines()[0].split(",")}
    with pytest.raises(ConfigError, match="drift"):
        figures.draw(runs, x=None, y="drifts", by=None)


def test_the_initial_model_reaches_no_target(runs):
    assert curves.costs_of_target(runs[-1], 0.0)[0]["steps_to_target"] == 6


@pytest.mark.parametrize("name", ["train_loss", "top1_worst_worker", "loss"])
def test_a_target_may_name_its_score(runs, name):
    rows, _ = curves.scored_evaluations(runs[-1])
    target = f"{name}={rows[2][name]}"
    frames.check_target(target, frames.summaries(runs))
    assert curves.costs_of_target(runs[-1], target)[0]["steps_to_target"] == rows[2]["step"]


@pytest.mark.parametrize("target", ["drift=1", "drifts=1", "top1_worst_worker=80", "loss=low", "0,8"])
def test_a_target_that_means_nothing_is_refused(runs, target):
    with pytest.raises(ConfigError, match="--target"):
        frames.check_target(target, frames.summaries(runs))


def step_in_a_loop():
    model = torch.nn.Linear(3, 1)
    optimizer = distsgd.DistributedOptimizer(torch.optim.SGD(model.parameters(), lr=0.5), model, Drifting())
    before = model.bias.item()
    model(torch.ones(3)).backward()
    optimizer.step()
    optimizer.finish()
    return before - model.bias.item()


@pytest.mark.multiproc
def test_a_users_loop_trains_a_method_that_records():
    assert run_processes(step_in_a_loop, 1) == [pytest.approx(0.5)]
