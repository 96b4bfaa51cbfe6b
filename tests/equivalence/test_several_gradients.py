"""A method may take several gradients in one update, on the same mini-batch or on new ones."""

import math
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import torch
from harness import DOUBLE, SMALL, configure, run, run_processes, simulated_run
from several_gradients import Sharp
from test_runtimes_agree import TEXT, recorded, train_in
from test_stacked import SMALL as STACKED
from test_stacked import assert_same_records, make

from distsgd import DistributedOptimizer
from distsgd.errors import LoopError, RunFailedError
from distsgd.runner.simulator.events.simulation import Simulation
from distsgd.runner.simulator.run import simulate

CPU = torch.device("cpu")
SHARP, EXTRA, REPEATING = (f"algorithm=several_gradients:{each}" for each in ("Sharp", "Extragradient", "Repeating"))
PLAIN = "optimizer=plain_sgd optimizer.weight_decay=0"
LINES = [
    SHARP,
    f"{SHARP} algorithm.again=false",
    f"{SHARP} algorithm.again=false algorithm.batches=7 warmup_iterations=3",
    f"{SHARP} algorithm.again=false algorithm.batches=4 record_every=3 evaluation.stop_at=0.01",
    f"{SHARP} algorithm.shared=true",
    f"{EXTRA} {PLAIN} schedule=cosine",
    f"{EXTRA} algorithm.again=false optimizer=adamw",
]
TWO = "nodes=2 gpus_per_node=1 steps=19 evaluation.every_steps=5 batch_size=8 model.hidden=[8] device=cpu"

pytestmark = pytest.mark.usefixtures("one_thread")


@pytest.mark.parametrize("line", LINES)
def test_both_engines_give_the_same_records(line, tmp_path):
    assert_same_records(tmp_path, f"{STACKED} {line}")


@pytest.mark.multiproc
@pytest.mark.parametrize("line", LINES)
def test_real_processes_give_the_same_records(line, tmp_path):
    words = *TWO.split(), *line.split()
    real, virtual = tmp_path / "real", tmp_path / "virtual"
    real.mkdir()
    virtual.mkdir()
    run_processes(train_in, 2, configure(*words), str(real))
    simulate(configure(*words, "launcher=simulated", "problem.batched=false"), virtual, CPU)
    assert recorded(real)[0] == recorded(virtual)[0]


@pytest.mark.parametrize("train", [simulated_run, pytest.param(run, marks=pytest.mark.multiproc)])
def test_a_repeated_batch_has_the_same_samples_and_dropout_masks(train):
    assert train(*TEXT, "nodes=2", "gpus_per_node=1", REPEATING).shape[1] == 20


def test_a_repeated_batch_takes_time_but_no_step(tmp_path):
    [(once, *_)], [(thrice, *_)] = (
        make(tmp_path / str(each), [f"{STACKED} {SHARP} algorithm.batches={each}"]) for each in (1, 3)
    )
    assert thrice["compute_s"] == pytest.approx(3 * once["compute_s"])
    assert (thrice["iterations"], thrice["bytes_sent"]) == (once["iterations"], once["bytes_sent"])


@pytest.mark.multiproc
@pytest.mark.parametrize("budget", ["equal", "shared"])
def test_the_processes_of_an_asynchronous_worker_repeat_a_batch_together(budget):
    words = "algorithm=several_gradients:Alone", f"+algorithm.budget={budget}", "nodes=1", "gpus_per_node=2"
    config = configure(*SMALL, *words, "algorithm.worker=node", "steps=5")
    with TemporaryDirectory() as folder:
        run_processes(train_in, 2, config, folder)
        assert recorded(Path(folder))[1]["repeats"] == 5


def test_an_absent_worker_takes_no_step_for_a_repeated_batch():
    plan = "failures.collective=continue", "failures.plan=[{worker: 1, dies_at_s: 9, returns_at_s: 21}]"
    words = *TWO.split(), SHARP, "algorithm.shared=true", "cluster.compute.seconds=1", *plan
    iterates = simulated_run(*words)
    assert iterates.shape[1] == 19
    assert not torch.equal(*iterates[:, 7])
    assert torch.equal(*iterates[:, -1])


def test_the_first_batch_cannot_be_repeated_before_it_is_taken():
    with pytest.raises(RunFailedError, match="needs an earlier mini-batch"):
        simulated_run(*TWO.split(), REPEATING, "algorithm.early=true")


def test_an_update_is_evaluated_where_it_ends(tmp_path):
    [(_, evaluations, _)] = make(tmp_path, [f"{STACKED} {SHARP} algorithm.again=false algorithm.batches=4"])
    assert [row["step"] for row in evaluations if row["step"]] == [8, 12, 20]


@pytest.mark.parametrize(
    ("line", "steps"),
    [
        (SHARP, range(20)),
        (f"{SHARP} algorithm.again=false", range(1, 20, 2)),
        (EXTRA, sorted([*range(20)] * 2)),
        (f"{EXTRA} algorithm.again=false", sorted([*range(20)] * 2)),
        ("algorithm=downpour algorithm.budget=equal algorithm.n_fetch=2", range(0, 20, 2)),
    ],
)
@pytest.mark.parametrize(
    "schedule", ["schedule.warmup_epochs=0", "schedule=torch.optim.lr_scheduler:CosineAnnealingLR schedule.T_max=20"]
)
def test_each_step_has_the_rate_of_its_mini_batch(line, steps, schedule):
    words = f"launcher=simulated nodes=2 steps=20 optimizer.lr=0.1 {line} {schedule}".split()
    simulation, rates = Simulation(configure(*SMALL, *DOUBLE, *words), CPU), []
    optimizer = simulation.cluster.workers[0].optimizer
    optimizer._moved = lambda x, g, moved=optimizer._moved: rates.append(optimizer.lr) or moved(x, g)
    simulation.run(lambda *_: None)
    simulation.close()
    assert rates == pytest.approx([0.05 * (1 + math.cos(math.pi * step / 20)) for step in steps])


def step_in_a_loop():
    model = torch.nn.Linear(3, 1)
    optimizer = DistributedOptimizer(torch.optim.SGD(model.parameters(), lr=0.1), model, Sharp())
    model(torch.ones(3)).backward()
    with pytest.raises(LoopError, match=r"second gradient on one batch.*run-experiment"):
        optimizer.step()


@pytest.mark.multiproc
def test_a_users_loop_refuses_to_repeat_a_batch():
    run_processes(step_in_a_loop, 1, fresh=True)
