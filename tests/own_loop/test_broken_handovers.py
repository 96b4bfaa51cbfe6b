"""Whoever fails in the middle of a handover, the others train on from a whole state."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from loops import loss_of, network, stored, vector, wrapped

from distsgd.core.elastic import joining, packing, timing
from distsgd.core.elastic.connections import Connections

DETECTION_S = 60  # no healthy worker misses this


class KilledError(Exception):
    pass


@pytest.fixture(autouse=True)
def _small_and_quick(monkeypatch):
    monkeypatch.setattr(packing, "PIECE_BYTES", 100)
    monkeypatch.setattr(timing, "LONGEST_BEAT_S", 0.02)
    monkeypatch.setattr(timing, "SHORTEST_DEATH_S", 0.1)
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")


class Worker:
    """All workers get the same batches, so two of them compute what one does alone."""

    def __init__(self, folder, rank=0, workers=1, saved=None):
        place = {"elastic": folder, "rank": rank, "workers": workers, "detection_s": DETECTION_S}
        self.model, self.optimizer = wrapped("diloco", network(seed=rank), period=2, **place)
        if saved:
            self.optimizer.load_state_dict(saved)

    @property
    def membership(self):
        return self.optimizer._membership.transport.membership

    def train(self, total):
        """Return the first step and the last weights, or None if this worker dies."""
        steps = []
        with contextlib.suppress(KilledError):
            for step in self.optimizer.steps(total):
                steps.append(step)
                loss_of(self.model, step, [0]).backward()
                self.optimizer.step()
                self.optimizer.zero_grad()
            return steps[0], vector(self.model).tolist()
        return None

    def close(self):
        self.optimizer._stepper.close()


def trained_alone(folder):
    """Return the checkpoints after steps 4 and 6, and the weights after step 12."""
    with contextlib.closing(Worker(folder / "alone")) as worker:
        saved = {total: worker.train(total) and stored(worker.optimizer.state_dict()) for total in (4, 6)}
        return saved, worker.train(12)[1]


def kill_halfway(worker, monkeypatch):
    """End a worker when it sends or confirms the 20th piece of a state."""
    send, loop = Connections.send, worker.optimizer._membership

    def dying(links, name, key, parts=()):
        is_victim = loop.transport is not None and links is worker.membership.links
        if is_victim and key[0] in ("state", "newest") and 20 in (key[-1], *(parts if key[-1] == "taken" else ())):
            worker.membership.close()
            raise KilledError
        send(links, name, key, parts)

    monkeypatch.setattr(Connections, "send", dying)


def skip_detection_time(monkeypatch):
    """Spare a lone worker the wait of detection_s that follows the death of all members."""
    dead_for_s = joining._SignsOfLife.dead_for_s
    monkeypatch.setattr(joining._SignsOfLife, "dead_for_s", lambda *arguments: dead_for_s(*arguments) + DETECTION_S)


@pytest.mark.slow
def test_the_last_worker_goes_on_from_its_own_state_if_its_donor_dies(tmp_path, monkeypatch):
    saved, weights = trained_alone(tmp_path)
    monkeypatch.setattr(timing, "START_S", 0.0)
    donor, last = Worker(tmp_path, 0, 2, saved[6]), Worker(tmp_path, 1, 2, saved[4])
    kill_halfway(donor, monkeypatch)
    donor.train(7)
    with contextlib.closing(donor), contextlib.closing(last), ThreadPoolExecutor() as pool:
        result = pool.submit(last.train, 12)
        while not (donor.membership.waiting() or result.done()):
            time.sleep(0.005)
        assert donor.train(12) is None
        skip_detection_time(monkeypatch)
        assert result.result() == (4, weights)


@pytest.mark.slow_after_first
@pytest.mark.parametrize(("victim", "first"), [(1, 4), (0, 6), (2, 6)], ids=["donor", "middle", "end"])
def test_a_common_start_takes_the_newest_state_of_those_who_stay(tmp_path, monkeypatch, victim, first):
    saved, weights = trained_alone(tmp_path)
    workers = [Worker(tmp_path, rank, 3, state) for rank, state in enumerate([saved[4], saved[6], None])]
    kill_halfway(workers[victim], monkeypatch)
    with ThreadPoolExecutor() as pool:
        results = [*pool.map(lambda each: each.train(12), workers)]
    for each in workers:
        each.close()
    assert results == [None if rank == victim else (first, weights) for rank in range(3)]
