"""With failures.collective=continue, workers can leave and return while the others keep training."""

import copy

import pytest
import torch
from harness import SMALL, collect, configure, run_processes, simulated
from methods import COMPRESSED, CPU, SURVIVORS

from distsgd.algorithms.compression.quantization import Quantized, Sign
from distsgd.algorithms.compression.sparsification import RandomK, TopK
from distsgd.algorithms.streaming_diloco import StreamingDiLoCo
from distsgd.algorithms.switch import Switch
from distsgd.runner.runs.files import read_rows
from distsgd.runner.runtimes.attendance import Attendance
from distsgd.runner.simulator.events import simulation
from distsgd.runner.simulator.events.simulation import Simulation
from distsgd.runner.simulator.run import simulate
from distsgd.runner.training.components import assemble

CONTINUE = "failures.collective=continue"
VIRTUAL = (*SMALL, "launcher=simulated", "launcher.threads=1", "cluster=laptop")
ABSENCES = {1: [(6, 15)]}  # from which step until which
STEPS = 30


class ByStep(Attendance):
    """Makes workers leave and return at fixed steps, so that both runtimes see the same absences."""

    def _is_gone(self, rank):
        return any(since <= self._member.step < until for since, until in ABSENCES.get(rank, ()))


def typed_for(option):
    return (*SURVIVORS[option], "algorithm.worker=gpu")


@pytest.mark.slow_after_first
@pytest.mark.parametrize("option", SURVIVORS)
def test_where_nobody_leaves_nothing_changes(option):
    typed = (*VIRTUAL, *typed_for(option), "nodes=3", "epochs=1")
    plain, asked = (simulated(Simulation(configure(*typed, *more), CPU), STEPS) for more in ((), (CONTINUE,)))
    assert torch.equal(plain, asked)


def attended(configs):
    """Return this rank's iterates for each run."""
    found = []
    for config in configs:
        parts = assemble(config, CPU)
        parts.attendance = ByStep(parts.worker, ())
        found.append(torch.stack(collect(parts, STEPS)))
        parts.worker.close()
    return found


@pytest.mark.slow
@pytest.mark.multiproc
def test_both_runtimes_go_on_alike(monkeypatch):
    """The worker that stays agrees bit for bit throughout. The absent worker agrees after it returns."""
    monkeypatch.setattr(simulation, "Attendance", ByStep)
    size = ("nodes=2", "epochs=1", "dataset.train_samples=480")
    real = run_processes(attended, 2, [configure(*SMALL, *typed, *size) for typed in map(typed_for, SURVIVORS)])
    for place, option in enumerate(SURVIVORS):
        virtual = simulated(Simulation(configure(*VIRTUAL, *typed_for(option), *size, CONTINUE), CPU), STEPS)
        assert torch.equal(real[0][place], virtual[0]), option
        back = 15 + 4 + 1 + 4 * ("eager" in option)  # at the latest: when the mean after its return has ended
        assert torch.equal(real[1][place][back:], virtual[1][back:]), option
        other = real[1][place]
        if option == "step_ahead":  # an absent worker still gets the true weights, so compare with no absence
            other = simulated(Simulation(configure(*VIRTUAL, *typed_for(option), *size), CPU), STEPS)[1]
        away = other[10] - real[0][place][10]
        assert away.abs().max() > 0, option


def test_the_mean_is_of_those_that_are_there(monkeypatch):
    """One of two workers is always absent, so the other trains alone on its share of the data."""
    monkeypatch.setattr(simulation, "Attendance", ByStep)
    monkeypatch.setitem(ABSENCES, 1, [(0, 1000)])
    size = (*VIRTUAL, "nodes=2", "epochs=1", "algorithm.worker=gpu")
    left = simulated(Simulation(configure(*size, "algorithm=allreduce", CONTINUE), CPU), STEPS)
    alone = simulated(Simulation(configure(*size, "algorithm=local_sgd", "algorithm.period=1000"), CPU), STEPS)
    assert torch.equal(left[0], alone[0])


@pytest.mark.slow_after_first
@pytest.mark.parametrize("optimizer", ["sgd", "adamw", "muon"])
def test_allreduce_workers_are_equal_again_after_a_return(monkeypatch, optimizer):
    monkeypatch.setattr(simulation, "Attendance", ByStep)
    monkeypatch.setitem(ABSENCES, 1, [(5, 10)])
    size = (*VIRTUAL, "nodes=2", "epochs=1", "algorithm.worker=gpu", f"optimizer={optimizer}")
    stayed, returned = simulated(Simulation(configure(*size, "algorithm=allreduce", CONTINUE), CPU), STEPS)
    assert not torch.equal(stayed[8], returned[8])
    assert torch.equal(stayed[12:], returned[12:])


@pytest.mark.slow
def test_evaluations_leave_out_who_is_away(monkeypatch, tmp_path):
    """The absent worker has different parameters, so the consensus distance is zero only if it is left out."""
    monkeypatch.setattr(simulation, "Attendance", ByStep)
    monkeypatch.setitem(ABSENCES, 1, [(0, 1000)])
    config = configure(
        *VIRTUAL, "algorithm=allreduce", "algorithm.worker=gpu", "nodes=3", "epochs=2", "evaluation.every=1", CONTINUE
    )
    simulate(config, tmp_path, CPU)
    evaluations = [*read_rows(tmp_path / "evaluations.jsonl")]
    assert len(evaluations) == 3
    assert all(row["consensus_distance_max"] < 1e-6 for row in evaluations)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("option", COMPRESSED)
def test_compressed_workers_end_equal_after_a_return(monkeypatch, option):
    monkeypatch.setattr(simulation, "Attendance", ByStep)
    config = configure(*VIRTUAL, *typed_for(option), "nodes=3", f"steps={STEPS}", "optimizer.lr=0.01", CONTINUE)
    run = Simulation(config, CPU)
    first, returned, last = simulated(run)[:, -1]
    assert torch.equal(first, returned)
    assert torch.equal(first, last)
    assert [rank for rank, *_ in run.members[0].missed.absences] == [1]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("compression", [TopK(), Sign(), Quantized(bits=4, feedback=True), RandomK()], ids=repr)
def test_what_a_worker_has_not_sent_outlasts_a_change_of_members(monkeypatch, compression):
    """Worker 0's changes are either sent or held back, also when its vector is cut into other slices."""
    monkeypatch.setattr(simulation, "Attendance", ByStep)
    run = Simulation(configure(*VIRTUAL, *typed_for("error_reset"), "nodes=3", f"steps={STEPS}", CONTINUE), CPU)
    worker, regroup, checked = run.members[0], compression.regroup, []

    def watched(memory):
        before = worker.with_unsent(torch.zeros_like(worker.x0))
        regroup(memory)
        checked.append(before.any() and torch.equal(before, worker.with_unsent(torch.zeros_like(before))))

    for each in run.members:
        each.compression = copy.copy(compression)
    worker.compression.regroup = watched
    assert simulated(run).isfinite().all()
    assert len(checked) >= 3
    assert all(checked[1:])


@pytest.mark.slow
def test_power_sgd_takes_no_false_step_when_a_worker_leaves(monkeypatch):
    """Its workers' errors grow and cancel each other. Kept without worker 1, they would be sent as a gradient."""
    monkeypatch.setattr(simulation, "Attendance", ByStep)
    monkeypatch.setitem(ABSENCES, 1, [(200, 1000)])
    typed = ("algorithm=allreduce", "compression=power_sgd", "optimizer=plain_sgd", "schedule=constant", "steps=205")
    [x, *_] = simulated(Simulation(configure(*VIRTUAL, *typed, "algorithm.worker=gpu", "nodes=3", CONTINUE), CPU))
    lengths = x.diff(dim=0).norm(dim=1)
    assert lengths[199:].max() < 2 * lengths[150:199].max()


def test_compressed_gradients_may_be_followed_by_means_in_the_background(monkeypatch):
    monkeypatch.setattr(simulation, "Attendance", ByStep)
    switch = Switch(after_steps=10, then=StreamingDiLoCo(period=4))
    monkeypatch.setattr(simulation, "make_algorithm", lambda _: switch)
    config = configure(*VIRTUAL, *typed_for("allreduce"), "compression=int4", "nodes=3", f"steps={STEPS}", CONTINUE)
    first, returned, _ = simulated(Simulation(config, CPU))[:, -1]
    assert torch.equal(first, returned)
