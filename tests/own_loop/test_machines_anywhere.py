"""Workers without a shared disk, meeting places that fail, and what the workers say about it."""

import contextlib
import errno
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
import torch
from loops import loss_of, network, vector, wrapped
from networks.reserved_port import reserved_port
from refusals import refused

from distsgd.core.elastic import joining, timing
from distsgd.core.elastic.outage import Outage
from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.core.meeting import client
from distsgd.core.meeting.folder import Folder
from distsgd.core.meeting.server import Server
from distsgd.core.network import dialling
from distsgd.core.network.sockets import Address
from distsgd.errors import LoopError

NEVER = 10**9


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(timing, "LONGEST_BEAT_S", 0.05)
    monkeypatch.setattr(timing, "SHORTEST_DEATH_S", 0.1)
    monkeypatch.setattr(timing, "SHORT_WAIT_S", 0)
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    monkeypatch.setenv("DISTSGD_SECRET", "the secret of these tests")


@pytest.fixture
def address():
    return Address("127.0.0.1", reserved_port())


def close_all_ports(monkeypatch):
    monkeypatch.setattr(dialling, "connect", mock.Mock(side_effect=TimeoutError("timed out")))


class Team:
    """Workers in threads. They train until `finish`."""

    def __init__(self, pool):
        self.pool, self.place, self.size, self.last = pool, None, 3, NEVER
        self.running, self.steps, self.doomed = {}, {}, set()
        self.choosing_last = threading.Lock()

    def start(self, *ranks, **settings):
        for rank in ranks:
            place = {"elastic": self.place, "rank": rank, "workers": self.size, "timeout_s": 60, "detection_s": 60}
            method = {"period": 4, "compression": "int4"}
            model, optimizer = wrapped("streaming_diloco", network(seed=rank), **place | method | settings)
            self.steps[rank] = []
            self.running[rank] = self.pool.submit(self._train, model, optimizer)

    def _train(self, model, optimizer):
        with contextlib.closing(optimizer._participant._stepper):
            for step in optimizer.steps(NEVER):
                if optimizer.rank in self.doomed:
                    return None
                with self.choosing_last:
                    if step >= self.last:
                        break
                self.steps[optimizer.rank].append(step)
                loss_of(model, step, [optimizer.rank]).backward()
                optimizer.step()
                optimizer.zero_grad()
                time.sleep(0.005)
            optimizer.finish()
        return tuple(vector(model).tolist())

    def kill(self, rank):
        self.doomed.add(rank)
        self.running.pop(rank).result(60)
        self.doomed.remove(rank)

    def until(self, holds):
        deadline_s = time.monotonic() + 60
        while not holds():
            assert [each.result() for each in self.running.values() if each.done()] == []
            assert time.monotonic() < deadline_s
            time.sleep(0.01)

    def furthest(self):
        return max(max(steps, default=0) for steps in self.steps.values())

    def train(self):
        goal = self.furthest() + 12
        self.until(lambda: all(max(self.steps[rank], default=0) >= goal for rank in self.running))

    def finish(self):
        with self.choosing_last:
            self.last = self.furthest() + 20
        [weights] = {each.result(60) for each in self.running.values()}
        assert torch.tensor(weights).isfinite().all()
        return weights


@pytest.fixture
def team(monkeypatch):
    with ThreadPoolExecutor(8) as pool:
        yield (team := Team(pool))
        team.doomed.update(range(team.size))
        monkeypatch.setattr(joining._Wait, "_goes_on", mock.Mock(side_effect=KeyboardInterrupt))


@pytest.mark.slow
@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("ports", ["open", "closed"])
def test_each_worker_may_die_even_that_with_the_server(team, address, size, ports, monkeypatch, caplog):
    if ports == "closed":
        close_all_ports(monkeypatch)
    team.place, team.size = f"tcp://{address}", size
    team.start(*reversed(range(size)))
    team.train()
    for rank in range(size):
        reached = min(map(max, team.steps.values()))
        team.kill(rank)
        if (rank, size, ports) != (0, 3, "closed"):  # those two have no way to each other
            team.train()
        team.start(rank)
        team.train()
        assert team.steps[rank][0] >= reached
    team.finish()
    assert "worker 1 left" in caplog.text
    assert "worker 1 joined" in caplog.text
    assert ("through tcp://" in caplog.text) == (ports == "closed")


@pytest.mark.slow
def test_an_address_gives_the_bits_of_a_folder_in_each_training(address, tmp_path):
    def three_trainings(rank):
        for model, place in zip(models[rank], (tmp_path, *[f"tcp://{address}"] * 2), strict=True):
            _, optimizer = wrapped("diloco", model, period=2, elastic=place, rank=rank, workers=2, timeout_s=60)
            for step in optimizer.steps(5):
                loss_of(model, step, [rank]).backward()
                optimizer.step()
            optimizer.finish()

    models = [[network(seed=rank) for _ in range(3)] for rank in range(2)]
    with ThreadPoolExecutor() as pool:
        [*pool.map(three_trainings, range(2))]
    assert len({tuple(vector(model).tolist()) for each in models for model in each}) == 1


def test_a_server_may_restart_and_gives_a_late_worker_the_final_model(team, address, caplog, monkeypatch):
    team.place = f"tcp://{address}"
    with contextlib.closing(Server(address)):
        team.start(0, 1, 2)
        team.train()
    team.kill(2)
    monkeypatch.setattr(torch, "load", None)
    team.train()
    with contextlib.closing(Server(address)):
        final = team.finish()
        assert "ENDS WITHOUT worker 2" in caplog.text
        monkeypatch.setattr(timing, "START_S", 0)  # it does not wait for the others to begin a new training
        with pytest.warns(UserWarning, match="has finished"):  # noqa: PT031
            team.start(2)
            assert team.finish() == final


@pytest.mark.slow_after_first
@pytest.mark.parametrize("fault", ["full", "stalled", "emptied"])
def test_a_failing_folder_ends_no_training(team, tmp_path, fault, caplog):
    team.place, recovered = tmp_path / "place", threading.Event()
    team.start(0, 1, 2)
    team.train()

    def failing(*_):
        recovered.wait(60 * (fault == "stalled"))
        raise OSError(errno.ENOSPC, "No space left on device")

    def tick_faster(outage, seconds, tick=Outage.tick):
        """A stalled place is noticed after half of detection_s, which would take 30 s."""
        tick(outage, 20 * seconds)

    with contextlib.ExitStack() as outage:
        if fault == "emptied":
            shutil.rmtree(team.place, ignore_errors=True)
        else:
            outage.callback(recovered.set)
            if fault == "stalled":
                outage.enter_context(mock.patch.object(Outage, "tick", tick_faster))
            for method in ("put", "create"):
                outage.enter_context(mock.patch.object(Folder, method, failing))
        team.kill(0)
        team.train()
    reached = min(max(team.steps[rank]) for rank in (1, 2))
    team.start(0)
    team.train()
    team.finish()
    assert team.steps[0][0] >= reached
    assert team.steps[1] == team.steps[2] == [*range(team.last)]
    assert fault == "emptied" or "cannot use the meeting place" in caplog.text


@pytest.mark.slow  # a real time limit, which may pass before the worker has tried to connect
def test_a_worker_says_whom_it_cannot_reach(team, tmp_path, monkeypatch, caplog):
    close_all_ports(monkeypatch)
    monkeypatch.setattr(timing, "START_S", 0)
    team.place, team.size = tmp_path, 2
    team.start(0)
    team.train()
    team.start(1, timeout_s=1)
    with pytest.raises(LoopError, match=r"cannot connect to worker 0 at 127.0.0.1:\d+ \(timed out\).*_PORT"):
        team.running.pop(1).result(60)
    assert f"worker 1 waits for worker 0 at {tmp_path}" in caplog.text


@pytest.mark.slow  # a real time limit, which may pass before the server answers
def test_rank_0_does_not_begin_alone_while_the_server_of_another_machine_is_away(team, address, monkeypatch):
    monkeypatch.setattr(Address, "is_loopback", False)
    monkeypatch.setattr(client, "Server", lambda _: Server(address))
    team.place = f"tcp://127.0.0.2:{address.port}"
    team.start(0, timeout_s=0.5)
    with pytest.raises(LoopError, match="nothing has reached rank 0"):
        team.running.pop(0).result(60)


def test_one_pair_that_loses_its_relay_does_not_split_the_team(team, address, monkeypatch):
    def connect(to, dial=dialling.connect):
        if to.port != open_port:
            raise TimeoutError
        return dial(to)

    team.place, open_port = f"tcp://{address}", None
    monkeypatch.setattr(dialling, "connect", connect)
    with contextlib.closing(Server(address)), contextlib.closing(client.Client(address)) as store:
        team.start(2)
        team.until(lambda: Rendezvous("training-0", store).record(2))
        open_port = Rendezvous("training-0", store).record(2)["port"]
        team.start(0, 1)
        team.train()
    goal = team.furthest() + 20
    team.until(lambda: min(team.steps[0][-1], team.steps[2][-1]) >= goal)
    assert team.steps[1][-1] < goal
    with contextlib.closing(Server(address)):
        team.train()
        team.finish()
    assert team.steps[0] == team.steps[2] == [*range(team.last)]


def test_a_worker_whose_secret_differs_from_the_others_does_not_begin_alone(team, tmp_path, monkeypatch, caplog):
    team.place = tmp_path
    team.start(1, 2)
    team.until(lambda: caplog.text.count("waits for worker 0 at") >= 2)
    monkeypatch.setenv("DISTSGD_SECRET", "the secret of these tests, with a typo")
    begin = joining._Wait._begin

    def begin_when_refused(wait, own, *more):
        if own.rank == 0 and len(own.directory.with_other_secret()) == 2:
            begin(wait, own, *more)

    monkeypatch.setattr(joining._Wait, "_begin", begin_when_refused)
    monkeypatch.setattr(timing, "START_S", 0)
    team.start(0)
    with refused("DISTSGD_SECRET", mentions="workers 1, 2"):
        team.running.pop(0).result(60)
    monkeypatch.setattr(joining._Wait, "_begin", begin)
    team.train()
    team.finish()


def test_a_running_training_turns_away_another_secret_at_once(team, tmp_path, monkeypatch):
    team.place = tmp_path
    team.start(0, 1, 2)
    team.train()
    team.kill(2)
    monkeypatch.setenv("DISTSGD_SECRET", "the secret of these tests, with a typo")
    team.start(2)
    with refused("DISTSGD_SECRET", mentions="worker 2 and workers 0, 1"):
        team.running.pop(2).result(60)
    team.train()
    team.finish()
