"""One table: each adapter meets each event under `distsgd join`. A new adapter is one more row of `ADAPTERS`.

In every cell, the machines must draw other random numbers, and end with the same model and the same moving average.
"""

import json
import signal
from typing import NamedTuple

import pytest
import torch
from joined_machines import TORCHRUN, script

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
SAMPLES = 96
BATCHES = 12  # of one of two machines in an epoch
FLAGS = {"sparseloco": ["--set", "period=5"], "local_sgd": ["--set", "period=5"]}


class Adapter(NamedTuple):
    """A script in unchanged/, and how it differs from the others."""

    name: str
    accumulation: int = 1
    idle_batches: int = 0  # in each completed epoch, after a return
    ends_at_once: bool = False  # it cannot take more steps after its script has decided to end
    is_plain: bool = False  # after a return, it computes two idle batches in all. It saves only after its epochs
    starts_processes: bool = False  # itself, without torchrun

    def steps(self, epochs):
        return epochs * BATCHES // self.accumulation

    def command(self, epochs, method, processes=1, **options):
        options |= {
            "own_loop": {
                "steps": self.steps(epochs) // processes,
                "method": method,
                "settings": {"total_steps": self.steps(epochs)} if method == "auto" else {},
            },
            "with_trainer": {"arguments": {"num_train_epochs": epochs, "save_total_limit": 9}},
            "with_accelerate": {"epochs": epochs},
            "with_pytorch": {"epochs": epochs},
            "with_fabric": {"epochs": epochs, "fabric": True, "devices": processes},
            "with_lightning": {"arguments": {"max_epochs": epochs, "devices": processes}},
        }[self.name]
        launcher = TORCHRUN if processes > 1 and not self.starts_processes else ()
        name = "with_pytorch" if self.is_plain else self.name
        return script(name, json.dumps({"averages": True} | options), launcher=launcher)


ADAPTERS = [
    Adapter("with_trainer"),
    Adapter("with_accelerate", accumulation=2, idle_batches=1, ends_at_once=True),
    Adapter("with_lightning", starts_processes=True),
    Adapter("own_loop", ends_at_once=True),
    Adapter("with_pytorch", ends_at_once=True, is_plain=True),
    Adapter("with_fabric", ends_at_once=True, is_plain=True, starts_processes=True),
]


class Cell:
    """Two machines with one adapter's script."""

    def __init__(self, machines, adapter):
        self.machines = machines
        self.adapter = adapter
        self.pair = machines.add(), machines.add()

    def start(self, epochs, method="sparseloco", flags=(), only_second=None, **options):
        flags = "--machines", "2", "--method", method, *FLAGS.get(method, ()), *flags
        for each, own in zip(self.pair, [{}, only_second or {}], strict=True):
            self.machines.join(self.adapter.command(epochs, method, **options, **own), *flags, on=each)
        return self.pair

    def result(self, keys=None):
        assert self.machines.ends(*self.pair) == [0, 0], self.machines.outputs
        first, second = ({key: each.result[key] for key in keys or each.result} for each in self.pair)
        torch.testing.assert_close(first, second, rtol=0, atol=0, msg=lambda text: text + self.machines.outputs)
        assert len(first["average"]) == len(first["weights"])
        ours, theirs = ({*(each.folder / "noise.log").read_text().splitlines()} for each in self.pair)
        assert ours
        assert len(ours & theirs) <= self.adapter.idle_batches + 2 * self.adapter.is_plain  # which train nothing
        return first

    def check_schedule(self):
        if self.adapter.name == "with_accelerate" or self.adapter.is_plain:  # the others' schedules need no fitting
            assert all("the last learning rate is 0.0\n" in each.output for each in self.pair)

    def samples_of(self, epoch):
        return sorted(x for each in self.pair for batch in each.batches[BATCHES * epoch :][:BATCHES] for x in batch)


def nothing(cell, machines):
    a, b = cell.start(20, "auto")
    assert cell.result()["step"] == cell.adapter.steps(20)
    assert '"auto" measured' in a.output
    assert all(cell.samples_of(epoch) == [*range(SAMPLES)] for epoch in range(20))
    assert len(a.batches) == len(b.batches) == 20 * BATCHES
    cell.check_schedule()


def kill(cell, machines):
    with machines.slowly():
        a, b = cell.start(40)
        for each in (b, a):
            machines.until_batches(each, 14)
            each.signal_command()
            machines.until_said(each, "has joined")
        machines.until_batches(a, 6)
    assert cell.result()["step"] == cell.adapter.steps(40)
    assert max(len(a.batches), len(b.batches)) < 40 * BATCHES
    cell.check_schedule()


def return_and_stop(cell, machines):
    """A frozen machine jumps ahead inside its process."""
    flags = "--set", "detection_s=3"
    with machines.slowly():
        a, b = cell.start(20, flags=flags)
        machines.until_batches(b, 6)
        b.signal_command(signal.SIGSTOP)
        machines.until_batches(a, 20)
        b.signal_command(signal.SIGCONT)
        machines.until_said(b, "has joined")
        machines.until_batches(b, 6)
        assert machines.type_in("stop").returncode == 0
    assert (machines.ends(a, b), (a.folder / "result.pt").exists()) == ([0, 0], False), machines.outputs
    idle = len(a.batches) // BATCHES * cell.adapter.idle_batches + 2 * cell.adapter.is_plain
    cell.start(20, flags=flags)
    cell.result()
    assert len(a.batches) == 20 * BATCHES + idle
    assert "starts again" not in b.output


def late_arrival(cell, machines):
    with machines.slowly():
        a, b = cell.start(4, flags=("--set", "detection_s=3"))
        machines.until_batches(b, 14)
        b.signal_command(signal.SIGSTOP)
    machines.until_said(a, "the final model is kept")
    b.signal_command()
    cell.result(["weights", "average", *["step"] * (not cell.adapter.ends_at_once)])


def own_resume(cell, machines):
    """The script resumes in the middle of an epoch, under a new name."""
    if cell.adapter.is_plain:
        own_resume_after_a_crash(cell, machines)
        return
    a, b = cell.start(4, "allreduce", saves_at=15)
    unbroken = cell.result()
    machines.place += "-resumed"
    cell.start(4, "allreduce", resumes=15)
    torch.testing.assert_close(cell.result(["weights", "average"])["weights"], unbroken["weights"], rtol=0, atol=0)
    for each in (a, b):
        assert each.batches[4 * BATCHES :] == each.batches[15 * cell.adapter.accumulation : 4 * BATCHES]


def own_resume_after_a_crash(cell, machines):
    with machines.slowly():
        a, b = cell.start(20, keeps_checkpoint=True)
        machines.until_batches(b, 2 * BATCHES + 3)
        b.signal_command()
        machines.until_said(b, "has joined")
    assert cell.result()["step"] == cell.adapter.steps(20) == len(a.batches)
    assert "resumes by itself" in b.output
    cell.check_schedule()


def early_end(cell, machines):
    with machines.slowly():
        a, b = cell.start(20, "local_sgd", only_second={"ends_at": 13})
        machines.until_batches(b, 13 * cell.adapter.accumulation)
    assert cell.result()["step"] in ([13] if cell.adapter.ends_at_once else range(13, 16))
    assert "starts again" not in a.output + b.output


def two_processes(cell, machines):
    """Under Accelerate, the main process saves alone."""
    with machines.slowly():
        _, b = cell.start(60, processes=2, saves_at=4)
        machines.until_batches(b, 30)
        b.signal_command()
        machines.until_said(b, "has joined")
    cell.result()
    assert cell.samples_of(0) == [*range(SAMPLES)]


def cells():
    for event in (nothing, kill, return_and_stop, late_arrival, own_resume, early_end, two_processes):
        for adapter in ADAPTERS:
            marks = [pytest.mark.gate] * (event is kill and adapter is ADAPTERS[0])
            marks += [pytest.mark.real_python] * (event is nothing)
            yield pytest.param(adapter, event, id=f"{adapter.name}-{event.__name__}", marks=marks)


@pytest.mark.parametrize(("adapter", "event"), [*cells()])
def test_cell(machines, adapter, event):
    event(Cell(machines, adapter), machines)
