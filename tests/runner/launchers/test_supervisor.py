"""The supervisor starts, stops and blames the processes of a worker as a unit. The processes here are stand-ins."""

import signal
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from distsgd.core.elastic.rendezvous import Rendezvous, View
from distsgd.runner.errors import RunFailedError
from distsgd.runner.launchers import local, supervisor
from distsgd.runner.launchers.supervisor import HALTED, MOST_DEATHS, MOST_ERRORS, supervise
from distsgd.runner.runs.files import write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.schema import Config

STORE = "DISTSGD_WORKER_STORE"
LOST = "RuntimeError: Connection closed by peer [127.0.0.1]:4242"


class Process:
    sentinel = None

    def __init__(self, machine, args):
        self.machine, self.rank, self.variables = machine, int(args[1]["RANK"]), args[1]
        self.exitcode, self.signals = None, []

    def start(self):
        self.pid = len(self.machine.started) + 1
        self.machine.started.append(self)

    def is_alive(self):
        return self.exitcode is None

    def kill(self):
        self.exitcode = -signal.SIGKILL

    def join(self, timeout_s=None):
        pass

    def report(self, error):
        found = {"rank": self.rank, "time": time.time(), "error": error, "traceback": "Traceback"}
        write_json(self.machine.run.error_file(self.rank), found)

    def fail(self, error):
        self.report(error)
        self.exitcode = 1


class Machine:
    """Runs the supervisor. Whenever it waits, a generator goes on to its next `yield`. Then the run finishes."""

    def __init__(self, folder, monkeypatch):
        self.run, self.patch, self.started, self.stop = RunFolder(folder), monkeypatch, [], None
        self.run.log_folder.mkdir()
        self.rendezvous = Rendezvous(folder)
        self.rendezvous.announce(9, name="elsewhere")
        self.rendezvous.propose(View(0, {9: "elsewhere"}))
        context = SimpleNamespace(Process=lambda target, args: Process(self, args))
        monkeypatch.setattr(supervisor, "multiprocessing", SimpleNamespace(get_context=lambda _: context))
        kill = SimpleNamespace(kill=lambda pid, number: self.started[pid - 1].signals.append(number))
        monkeypatch.setattr(supervisor, "os", kill)

    def __getitem__(self, rank):
        return [process for process in self.started if process.rank == rank][-1]

    def supervise(self, events, workers=(0, 1), size=2):
        def wait(*_):
            if next(events, "over") == "over":
                self.run.summary_file.write_text("{}")

        self.run.config_file.write_text(f"algorithm: {{worker: node}}\ngpus_per_node: {size}\n")
        self.patch.setattr(supervisor, "wait", wait)
        try:
            return supervise(self.run.path, workers, must_stop=lambda: self.stop)
        finally:
            assert not any(process.is_alive() for process in self.started)
            assert not any(Path(each.variables[STORE]).parent.exists() for each in self.started if size > 1)


@pytest.fixture
def machine(tmp_path, monkeypatch):
    return Machine(tmp_path, monkeypatch)


def test_a_worker_of_one_process_has_no_store(machine):
    assert machine.supervise(iter(()), workers=(2, 3), size=1)
    variables = [{"RANK": "2", "LOCAL_RANK": "0"}, {"RANK": "3", "LOCAL_RANK": "1"}]
    assert [process.variables for process in machine.started] == variables


def test_a_worker_returns_as_a_unit_with_a_new_store(machine):
    def events():
        Path(machine[4].variables[STORE]).touch(exist_ok=False)
        machine.rendezvous.announce(2, name="a")
        sibling, machine[5].exitcode = machine[4], -signal.SIGSEGV
        yield
        assert sibling.exitcode == -signal.SIGKILL
        assert not machine.rendezvous.record(2)
        assert not Path(sibling.variables[STORE]).exists()

    assert machine.supervise(events(), workers=(1, 2))
    places = [(int(each.variables["RANK"]), int(each.variables["LOCAL_RANK"])) for each in machine.started]
    assert places == [(2, 0), (3, 1), (4, 2), (5, 3), (4, 2), (5, 3)]
    stores = [process.variables[STORE] for process in machine.started]
    assert (stores[::2], len(set(stores))) == (stores[1::2], 3)


@pytest.mark.parametrize("is_seen_first", [True, False])
def test_a_lost_connection_is_neither_an_error_nor_the_cause(machine, is_seen_first):
    machine.patch.setattr(supervisor, "LAST_WORDS_S", 1e9)

    def events():
        while True:
            machine[0].fail(LOST)
            if is_seen_first:
                yield
            machine[1].exitcode = -signal.SIGSEGV
            yield

    with pytest.raises(RunFailedError, match="rank 1 was killed by SIGSEGV"):
        machine.supervise(events(), workers=[0])
    assert len(machine.started) == 2 * MOST_DEATHS


@pytest.mark.parametrize("error", ["ValueError: a bug", "BrokenPipeError: [Errno 32] Broken pipe"])
@pytest.mark.parametrize("hangs", [False, True])
def test_exceptions_count_for_the_worker_in_whichever_process(machine, error, hangs):
    machine.patch.setattr(supervisor, "LAST_WORDS_S", -1)

    def events():
        for rank in (0, 1) * MOST_ERRORS:
            (machine[rank].report if hangs else machine[rank].fail)(error)
            machine[1 - rank].fail(LOST)
            yield

    with pytest.raises(RunFailedError) as raised:
        machine.supervise(events(), workers=[0])
    assert len(machine.started) == 2 * MOST_ERRORS
    assert (raised.value.rank, error in str(raised.value)) == (0, True)


def test_a_signal_goes_to_all_processes_once_and_each_may_take_its_time_to_leave(machine):
    def events():
        machine.stop = signal.SIGUSR2
        yield
        for rank in (1, 2, 3, 0):
            assert machine[rank].is_alive()
            machine[rank].exitcode = HALTED
            yield

    assert not machine.supervise(events())
    assert [(each.signals, each.exitcode) for each in machine.started] == [([signal.SIGUSR2], HALTED)] * 4


@pytest.mark.parametrize(("worker", "own"), [("node", [1]), ("gpu", [2, 3])])
def test_each_of_several_machines_starts_its_own_workers(tmp_path, monkeypatch, worker, own):
    started = []
    monkeypatch.setattr(local, "supervise", lambda _, workers, hosts: not started.extend(workers))
    monkeypatch.setattr(local, "wait_for_node_0", lambda *_: None)
    monkeypatch.setattr(local.tracking, "catch_up", lambda *_: None)
    launcher = {"kind": "local", "rendezvous": "127.0.0.1:1", "node_rank": 1}
    config = {"nodes": 3, "gpus_per_node": 2, "algorithm": {"worker": worker}, "launcher": launcher}
    local.launch(tmp_path, Config(config | {"failures": {"collective": "continue", "plan": []}}))
    assert started == own


@pytest.mark.parametrize(("code", "starts"), [(1, MOST_ERRORS), (-signal.SIGKILL, MOST_DEATHS)])
def test_a_worker_that_keeps_failing_is_given_up_while_the_others_train_on(machine, capsys, code, starts):
    def events():
        for _ in range(starts + 2):
            machine[1].exitcode = code
            yield
        assert machine[0].is_alive()

    assert machine.supervise(events(), size=1)
    assert len(machine.started) == 1 + starts
    assert "WORKER 1 IS GIVEN UP" in capsys.readouterr().out
