"""Only a known reason selects the event engine, memory decides the size of a stack, and the terminal says both."""

from dataclasses import dataclass

import pytest
import torch
from harness import configure, planned_runs
from refusals import refused

from distsgd import Stepwise
from distsgd.runner.launchers import forecast
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.simulator import memory, run, select
from distsgd.runner.simulator.gradients.by_layers import Layers
from distsgd.runner.simulator.stacked.worker import StackedWorker

CPU = torch.device("cpu")
LINE = ["launcher=simulated", "nodes=4", "gpus_per_node=1", "steps=4", "batch_size=2"]
SCAFFOLD = [*LINE, "algorithm=distsgd.algorithms.federated:Scaffold", "clients=400"]  # a matrix for its clients
MODEL_BYTES = 4 * 4810
calls = []


@dataclass
class Own(Stepwise):
    does: str = "nothing"
    most: int = 20

    async def step(self, worker, s):
        calls.append(s.k)
        g = await worker.gradient(s.x)
        if self.does == "numpy":
            g = torch.from_numpy(g.numpy())
        if self.does == "remember":
            s.past = [*getattr(s, "past", []), g][-self.most :]
        if self.does == "forget":
            g = worker.all_reduce(g, worker.everyone)
        s.x = worker.descend(s.x, g)
        s.k += 1


def engine_of(folder, *line):
    run.simulate(configure(*LINE, *line), folder, CPU)
    return RunFolder(folder).summary()["engine"]


@pytest.mark.parametrize("kind", [ZeroDivisionError, torch.OutOfMemoryError, RuntimeError])
@pytest.mark.parametrize("place", [(StackedWorker, "_step_back"), (StackedWorker, "end_step"), (Layers, "gradients")])
@pytest.mark.parametrize("method", ["sgp", f"{__name__}:Own"])
def test_our_own_errors_fail_the_run(kind, place, method, tmp_path, monkeypatch):
    def failing(*_, **__):
        raise kind("injected")

    monkeypatch.setattr(*place, failing)
    monkeypatch.setattr(run, "simulate_events", None)
    with pytest.raises(kind, match="injected"):
        engine_of(tmp_path, f"algorithm={method}")


def test_an_operation_that_vmap_refuses_gets_the_event_engine(tmp_path):
    assert engine_of(tmp_path, f"algorithm={__name__}:Own", "algorithm.does=numpy") == "events"


def test_the_event_engine_reports_a_wrong_call(tmp_path):
    errors = []
    for is_batched in ("auto", "false"):
        with pytest.raises((TypeError, AttributeError)) as caught:
            engine_of(tmp_path, f"algorithm={__name__}:Own", "algorithm.does=forget", f"problem.batched={is_batched}")
        errors.append(str(caught.value))
    assert errors[0] == errors[1]


@pytest.mark.parametrize("is_batched", ["auto", "false"])
def test_a_rehearsal_counts_the_state_of_the_method_and_the_optimizer(is_batched):
    def kept(*line):
        return select.choose(configure(*line, f"problem.batched={is_batched}"), 1, 1e9).copies.kept

    assert kept(*SCAFFOLD) - kept(*SCAFFOLD, "clients=100") == 300
    assert kept(*LINE, "optimizer=adamw") - kept(*LINE, "optimizer=plain_sgd") == 2 * 4


def test_only_the_clients_that_a_run_draws_count():
    def kept(method, rounds):
        line = [*LINE[:3], f"algorithm={method}", "clients=400", f"rounds={rounds}"]
        return select.choose(configure(*line), 1, 1e9).copies.kept

    assert kept("scaffold", 1) - kept("fedavg", 1) == pytest.approx(4)
    assert kept("scaffold", 5000) - kept("fedavg", 5000) == pytest.approx(400)


def test_a_state_that_grows_counts_too():
    line = [*LINE, "steps=1000", f"algorithm={__name__}:Own", "algorithm.does=remember"]
    short, long = (select.choose(configure(*line, f"algorithm.most={most}"), 1, 1e9) for most in (20, 500))
    assert short.copies.kept < 4 * 20 < short.copies.peak
    assert (short.grows, long.grows) == (False, True)


def test_a_rehearsal_leaves_nothing_in_the_users_module():
    calls.clear()
    choice = select.choose(configure(*LINE, f"algorithm={__name__}:Own", "algorithm.does=numpy"), 1, 1e9)
    assert (choice.engine, calls) == ("events", [])


@pytest.mark.parametrize(("method", "sizes"), [("distsgd.algorithms.federated:Scaffold", [2, 2]), ("local_sgd", [4])])
def test_a_stack_has_as_many_runs_as_fit(method, sizes, tmp_path, monkeypatch):
    found = []
    monkeypatch.setattr(memory, "free_memory", lambda: 1500 * MODEL_BYTES)
    monkeypatch.setattr(run, "train_stack", lambda trajectories, _: found.append(len(trajectories)))
    configs = [configure(*SCAFFOLD, f"algorithm={method}", f"seed={seed}") for seed in range(4)]
    run.simulate_together([(config, tmp_path / str(config.seed)) for config in configs], CPU)
    assert found == sizes


def test_a_gpu_takes_128_rows_whatever_the_caches_of_a_cpu_hold(monkeypatch):
    monkeypatch.setattr(memory, "free_on", lambda _: 80e9)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 1)
    config, gpu = configure(*LINE, "nodes=16"), torch.device("cuda")
    assert memory.runs_per_stack(config, 10**6, 10**8, gpu) == 8
    assert memory.runs_per_stack(config, 10**8, 2 * 10**10, gpu) == 3


def test_a_run_that_is_too_large_for_a_stack_gets_the_event_engine():
    config = configure(*LINE, "algorithm=relaysgd", "topology=chain")
    stacked = select.choose(config, 1, 1e9)
    smaller = select.choose(config, 1, stacked.copies.peak - 1)
    assert (stacked.engine, smaller.engine) == ("stacked", "events")


def test_what_cannot_fit_is_refused_and_what_fits_once_runs_alone(monkeypatch, tmp_path):
    line = [*SCAFFOLD, f"results_dir={tmp_path}"]
    monkeypatch.setattr(memory, "memory", lambda: 300 * MODEL_BYTES)
    with refused("clients", 400, mentions="5.77 MB"):
        planned_runs(line)
    monkeypatch.setattr(memory, "memory", lambda: 500 * MODEL_BYTES)
    configs = [each.config for each in planned_runs(["-m", *line, "seed=0,1,2", "launcher.at_once=3"])]
    assert forecast.stacks_at_once(configs[0], configs) == 3
    monkeypatch.setattr(memory, "free_memory", memory.memory)
    assert forecast.stacks_at_once(configs[0], configs) == 1


def test_a_dry_run_names_each_engine_and_backend_once(capsys, tmp_path):
    swept = ["algorithm=sgp,dpsgd,adpsgd", "seed=0,1", "lr=0.1,0.2", "dry_run=true", f"results_dir={tmp_path}"]
    planned_runs(["-m", *LINE, *swept])
    lines = [line.partition(";")[0] for line in capsys.readouterr().out.splitlines() if " backend" in line]
    assert lines == ["stacked engine, layers backend", "event engine (the method is asynchronous), layers backend"]
