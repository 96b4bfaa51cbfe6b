"""The sums of workers that may fail: all who stay get the same result, whenever a member goes."""

import contextlib
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
import torch.distributed as dist
from commandline import until
from harness import run_processes

from distsgd.core.elastic import admitting, joining, timing
from distsgd.core.elastic.activity import Stage
from distsgd.core.elastic.membership import ExcludedError, Membership
from distsgd.core.elastic.rendezvous import Rendezvous, View
from distsgd.core.elastic.settings import PeerSettings
from distsgd.core.elastic.sums import Sums
from distsgd.core.environment import env
from distsgd.runner.errors import RunFailedError


def sum_of(sums, x, *terms):
    return sums.finish(sums.start(x.clone(), *terms))


def seat(folder, rank, size, detection_s=60.0):
    return PeerSettings(Rendezvous(folder), rank, size, "127.0.0.1", detection_s, 60.0)


def joined(where, checkpoint=None):
    return joining.join(where, lambda: checkpoint, lambda: False)


@contextlib.contextmanager
def teams(folder, size, detection_s=60.0):
    with ThreadPoolExecutor(size + 1) as pool, contextlib.ExitStack() as stack:
        all_joined = [*pool.map(joined, (seat(folder, rank, size, detection_s) for rank in range(size)))]
        assert [start for _, start in all_joined] == [0] * size
        yield pool, [stack.enter_context(contextlib.closing(team)) for team, _ in all_joined]


@pytest.fixture(autouse=True)
def _quick_beats(monkeypatch):
    monkeypatch.setattr(timing, "LONGEST_BEAT_S", 0.02)
    monkeypatch.setattr(timing, "SHORTEST_DEATH_S", 0.1)


def against_gloo(folder, lengths):
    rank, size = dist.get_rank(), dist.get_world_size()
    team, _ = joined(seat(folder, rank, size))
    sums, equal = Sums(team), []
    for length in lengths:
        x = torch.randn(length, generator=torch.Generator().manual_seed(rank))
        ours = sum_of(sums, x, range(size), 0).total
        dist.all_reduce(x)
        equal.append(torch.equal(ours, x))
    dist.barrier()
    team.close()
    return equal


@pytest.mark.slow_after_first
@pytest.mark.multiproc
@pytest.mark.parametrize("size", [3, 4])
def test_a_sum_has_the_bits_of_gloo(tmp_path, size):
    lengths = [1, 5, 1210, 300_001, 2_500_003]
    assert run_processes(against_gloo, size, tmp_path, lengths) == [[True] * len(lengths)] * size


class Dying(Exception):  # noqa: N818
    pass


def die_before_message(team, number):
    """Let a member's first messages arrive, and then break all its connections."""
    send, counted = team.links.send, itertools.count()

    def dying(name, key, parts=()):
        if key[0] in ("part", "sum") and next(counted) == number:
            for peer in [*team.links.peers.values()]:
                peer.outbox.put(None)
            team.reach(Stage.EXCLUDED)
            raise Dying
        send(name, key, parts)

    team.links.send = dying


@pytest.mark.slow_after_first
@pytest.mark.parametrize("victim", [0, 2])
@pytest.mark.parametrize("number", range(8))  # a sum of four members takes six messages
def test_all_who_stay_agree_whenever_a_member_dies(tmp_path, victim, number):
    def three_sums(team):
        sums = Sums(team)
        with contextlib.suppress(Dying):
            return [sum_of(sums, torch.full((9,), 10.0**team.rank), range(4), step) for step in range(3)]

    with teams(tmp_path, 4) as (pool, members):
        die_before_message(members[victim], number)
        first, *others = filter(None, pool.map(three_sums, members))
    assert len(others) == 2
    for step, (_, total, present) in enumerate(first):
        assert all(torch.equal(other[step].total, total) and other[step].present == present for other in others)
        assert total.tolist() == [sum(10.0**rank for rank in present)] * 9
    assert first[-1].present == [rank for rank in range(4) if rank != victim]


def test_a_worker_that_was_left_out_keeps_its_own_sum_to_itself(tmp_path):
    """It may learn that before another member does, and its values may be the reason."""
    with teams(tmp_path, 2) as (_, (healthy, bad)):
        sums, alone = Sums(healthy), Sums(bad)
        started, send = sums.start(torch.ones(3), range(2), 0), bad.links.send
        bad.wait(lambda: bad.links.peer(healthy.name).inbox.get(started.key("part")), "the part")
        bad.links.send = lambda name, key, parts=(): key == ("beat",) or send(name, key, parts)  # no heartbeats
        bad.may_be_alone = True
        bad.leave_out([bad.name])
        assert sum_of(alone, torch.full((3,), torch.nan), range(2), 0).present == [1]
        closing = threading.Timer(0.2, bad.close)
        closing.start()
        _, total, present = sums.finish(started)
        closing.join()
    assert (total.tolist(), present) == ([1.0] * 3, [0])


def overlapping(sums, size, count, ahead):
    """Take `count` sums. Each starts before the `ahead` sums before it have finished."""
    started, results = [], []
    with contextlib.suppress(Dying):
        for turn in range(count + ahead):
            if turn < count:
                started.append(sums.start(torch.full((9,), (turn + 1) * 10.0**sums.membership.rank), range(size), 0))
            if turn >= ahead:
                results.append(sums.finish(started[turn - ahead]))
        return [(place, total.tolist(), present) for place, total, present in results]


@pytest.mark.slow_after_first
@pytest.mark.parametrize(("size", "number"), [(2, 2), *((3, n) for n in range(1, 20, 2)), (4, 10), (4, 17), (4, 29)])
def test_sums_that_overlap_agree_whenever_a_member_dies(tmp_path, size, number):
    with teams(tmp_path, size) as (pool, members):
        die_before_message(members[1], number)
        results = [*filter(None, pool.map(lambda team: overlapping(Sums(team), size, 6, 2), members))]
    assert results == [results[0]] * (size - 1)
    for turn, (place, total, present) in enumerate(results[0]):
        assert (place, total) == ((0, turn), [(turn + 1) * sum(10.0**rank for rank in present)] * 9)
    assert present == [0, *range(2, size)]


@pytest.mark.parametrize("number", [1, 2, 3, 4])
def test_gathered_rows_agree_whether_they_come_from_each_member_or_in_an_answer(tmp_path, number):
    def gathered(team):
        sums = Sums(team)
        with contextlib.suppress(Dying):
            found = [
                sum_of(sums, torch.full((2,), 10 * step + team.rank), range(3), step, "gather") for step in range(3)
            ]
            assert all(each.joined().total.tolist() == torch.cat([*each.rows().values()]).tolist() for each in found)
            return [{rank: row.tolist() for rank, row in each.rows().items()} for each in found]

    with teams(tmp_path, 3) as (pool, members):
        die_before_message(members[1], number)
        first, second = filter(None, pool.map(gathered, members))
    assert first == second
    assert first == [{rank: [10 * step + rank] * 2 for rank in rows} for step, rows in enumerate(first)]
    assert [*first[-1]] == [0, 2]


def test_results_are_kept_until_a_member_that_is_several_sums_behind_has_them(tmp_path):
    with teams(tmp_path, 3) as (pool, members):
        send, sums = members[2].links.send, [*map(Sums, members)]
        members[2].links.send = lambda name, key, parts: (
            (name, key[0]) == (members[1].name, "sum") or send(name, key, parts)
        )
        ahead, behind, _ = (pool.submit(overlapping, each, 3, 4, 4) for each in sums)
        assert [present for *_, present in ahead.result()] == [[0, 1, 2]] * 4
        assert len(sums[0].kept("0-2")) == 4
        members[2].close()
        assert behind.result() == ahead.result()
        members[0].wait(lambda: len(sums[0].kept("0-2")) == 1 or None, "the others to confirm")


class Clock:
    """Stands still until the test moves it."""

    def __init__(self):
        self.now_s = time.monotonic()

    def monotonic(self):
        return self.now_s


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(env, "now", clock.monotonic)
    return clock


@pytest.mark.parametrize(
    ("silences_s", "left_out"),
    [
        ({"b": 5.9, "c": 0}, set()),
        ({"b": 6.1, "c": 0}, {"b"}),  # a majority acts after 60 % of detection_s
        ({"b": 9.9, "c": 9.9}, set()),  # a minority waits until one heartbeat before its end
        ({"b": 10, "c": 10}, {"b", "c"}),
    ],
)
def test_a_majority_leaves_out_a_silent_member_sooner_than_a_minority(tmp_path, clock, silences_s, left_out):
    team = Membership(seat(tmp_path, 0, 3, detection_s=10.0))
    team.close()  # so its threads do not act on the silence
    team.view, team.activity.stage = View(0, {0: team.name, 1: "b", 2: "c"}), Stage.MEMBER
    for name, silence_s in silences_s.items():
        team.links.peer(name).heard_s = clock.now_s - silence_s
    assert team.heartbeats.silent() == left_out


@pytest.mark.parametrize(
    ("silence_s", "is_lost", "is_silent"), [(9.9, False, False), (10.1, False, True), (0, True, True)]
)
def test_a_peer_is_silent_after_detection_s_or_once_it_is_lost(tmp_path, clock, silence_s, is_lost, is_silent):
    with contextlib.closing(Membership(seat(tmp_path, 0, 2, detection_s=10.0))) as team:
        peer = team.links.peer("other")
        peer.heard_s, peer.is_lost = clock.now_s - silence_s, is_lost
        assert team.is_silent(peer) == is_silent


def cut_link(sender, receiver):
    """Drop all further messages in this direction, and wait until the earlier ones have arrived."""
    send = sender.links.send
    sender.links.send = lambda name, *message: name == receiver.name or send(name, *message)
    send(receiver.name, ("last",))
    until(lambda: ("last",) in receiver.links.peer(sender.name).inbox, "the last message has arrived")


def let_time_pass(clock, seconds, first, second):
    """Move the clock in steps so small that these two members never miss a heartbeat of each other."""
    peers, end_s = (first.links.peer(second.name), second.links.peer(first.name)), clock.now_s + seconds
    while clock.now_s < end_s:
        clock.now_s += first.beat_s
        until(lambda: all(peer.heard_s >= clock.now_s for peer in peers), "they have heard each other")


def test_the_one_who_is_cut_off_loses_and_not_the_others(tmp_path, clock):
    with teams(tmp_path, 3, detection_s=1.0) as (pool, members):
        for team in members[1:]:
            cut_link(members[0], team)
            cut_link(team, members[0])
        alone, *others = (pool.submit(sum_of, Sums(team), torch.ones(3), range(3), 0) for team in members)
        let_time_pass(clock, 0.5, *members[1:])
        assert [len(team.refresh().members) for team in members] == [3] * 3
        let_time_pass(clock, 0.4, *members[1:])
        assert [each.result(60).present for each in others] == [[1, 2]] * 2
        assert isinstance(alone.exception(60), ExcludedError)


def test_a_returning_worker_gets_the_state_of_the_first(tmp_path):
    with teams(tmp_path, 3) as (pool, members):
        members[1].close()
        back, pause = pool.submit(joined, seat(tmp_path, 1, 3), 5), threading.Event()
        while not back.done() and not pause.wait(0.01):
            for team in members[2::-2]:
                admitting.admit(team, lambda team=team: {"of": torch.tensor(team.rank)}, from_neighbour=False)
        team, state = back.result()
        team.close()
    assert state == {"of": 0}  # and not its checkpoint


@pytest.mark.parametrize("leaver", [0, 2])
def test_a_slow_handover_starts_again_only_if_its_sender_leaves(tmp_path, leaver):
    with teams(tmp_path, 3) as (pool, members):
        members[1].close()
        back, pause, held = pool.submit(joined, seat(tmp_path, 1, 3)), threading.Event(), []
        send = members[0].links.send
        members[0].links.send = lambda *message: held.append(message) if message[1][0] == "state" else send(*message)
        while not admitting.admit(members[0], dict, from_neighbour=False, padding=lambda _: [torch.zeros(5)]):
            pause.wait(0.01)
        members[leaver].close()
        stayer = members[2 - leaver]
        while leaver in stayer.view.members:
            pause.wait(0.01)
        pause.wait(0.3)  # time for the returning worker to give up
        for message in held:
            send(*message)
        while not back.done() and not pause.wait(0.01):
            admitting.admit(stayer, lambda: {"second try": True}, from_neighbour=False)
        team, state = back.result()
        team.close()
    assert state == ({"second try": True} if leaver == 0 else {})
    assert len(held[0][2][1]) == 5  # the padding


@pytest.mark.parametrize("checkpoint", [None, 40])
def test_without_a_living_worker_only_a_checkpoint_helps(tmp_path, checkpoint):
    with teams(tmp_path, 2):
        pass
    if checkpoint is None:
        with pytest.raises(RunFailedError, match="checkpoint_every"):
            joined(seat(tmp_path, 0, 2, 0.5))
    else:
        team, start = joined(seat(tmp_path, 0, 2, 0.5), checkpoint)
        team.close()
        assert start == checkpoint


def test_a_member_that_can_be_heard_is_alive_without_its_card(tmp_path):
    signs = joining._SignsOfLife(seat(tmp_path, 0, 2))
    signs.changed_s -= 1000
    assert signs.dead_for_s({1: "a name"}, {}) > 0
    assert signs.dead_for_s({1: "a name"}, {1: "a name"}) < 0


@pytest.fixture
def is_adopting(monkeypatch):
    """Hold up the background threads after they have stored a view, and before they use it."""
    update, event = Membership._update, threading.Event()

    def slowly(team):
        if threading.current_thread().daemon:
            event.set()
            time.sleep(0.2)
        update(team)

    monkeypatch.setattr(Membership, "_update", slowly)
    return event


def test_a_worker_that_is_just_being_admitted_does_not_give_up(tmp_path, is_adopting):
    where, names = seat(tmp_path, 0, 2), []

    def is_over():
        if not names and (name := where.rendezvous.record(0).get("name")):
            names.append(name)
            where.rendezvous.propose(View(0, {0: name}, "started", 0, 1))
            assert is_adopting.wait(60)
        return bool(names) and where.rendezvous.record(0).get("name") != names[0]

    team, start = joining.join(where, lambda: None, is_over)
    team.close()
    assert ([team.name], start) == (names, 0)


def test_refresh_returns_a_view_that_is_just_being_adopted(tmp_path, is_adopting):
    with contextlib.closing(Membership(where := seat(tmp_path, 0, 2))) as team:
        where.rendezvous.propose(view := View(0, {0: team.name}, "started", 0, 1))
        assert is_adopting.wait(60)
        assert team.refresh() == view


def test_only_one_proposal_for_a_view_is_accepted(tmp_path):
    board = Rendezvous(tmp_path)  # without a card, so its folder does not exist yet
    with ThreadPoolExecutor(8) as pool:
        accepted = [*pool.map(board.propose, (View(0, {rank: "a name"}) for rank in range(8)))]
    assert accepted.count(True) == 1
    assert board.newest().members == {accepted.index(True): "a name"}
