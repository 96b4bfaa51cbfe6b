"""A state travels in pieces. It arrives with its bits, and a failure on the way costs nobody their own state."""

import collections
import contextlib
import dataclasses
import enum
import errno
import os
import shutil
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
import torch
from torch import nn
from torch.testing._internal.two_tensor import TwoTensor

from distsgd.core.elastic import admitting, joining, packing, shelf, spool, timing, transfer
from distsgd.core.elastic.packing import packed, unpacked
from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.core.elastic.settings import PeerSettings
from distsgd.errors import ConfigError, RunFailedError

PIECE = 1000
X = torch.arange(10.0 * PIECE)  # 40 pieces


@pytest.fixture(autouse=True)
def _small_and_quick(monkeypatch):
    monkeypatch.setattr(packing, "PIECE_BYTES", PIECE)
    monkeypatch.setattr(timing, "LONGEST_BEAT_S", 0.02)
    monkeypatch.setattr(timing, "SHORTEST_DEATH_S", 0.1)


@pytest.mark.filterwarnings("ignore:Validating sparse")
def test_tensors_keep_their_bits_types_and_order_in_memory():
    images = torch.randn(2, 3, 20, 5).to(memory_format=torch.channels_last)
    tensors = [X, X[7:], X[::3], X[:0], X[5], X[:4].expand(3, 4), images, images.bfloat16(), X > 9, X.cfloat().conj()]
    tensors += [nn.Parameter(X[:3]), nn.Parameter(X[:3], False), X.clone().requires_grad_(), X[:9].to_sparse()]
    pieces = [*packed({"tensors": tensors})]
    assert {len(piece) for piece in pieces[:-1]} == {PIECE}
    for sent, found in zip(tensors, unpacked(iter(pieces))["tensors"], strict=True):
        assert (type(found), found.dtype, found.requires_grad) == (type(sent), sent.dtype, sent.requires_grad)
        assert torch.equal(found.to_dense(), sent.to_dense())
        assert sent.is_sparse or found.stride() == sent.clone().stride()


def test_all_that_a_checkpoint_holds_keeps_its_type():
    numbers = [None, True, 2**70, 0.1, -0.0, float("inf"), "text", b"bytes", 1j, torch.bfloat16, torch.Size([2])]
    containers = [(), [[]], {3}, {(1, 2): {}}, collections.OrderedDict(b=1, a=2), collections.Counter([30, 30, 80])]
    assert repr(unpacked(packed(state := {"all": numbers + containers}))) == repr(state)


Phase = enum.Enum("Phase", "WARM COLD")


@dataclasses.dataclass(frozen=True)
class Plan:
    phase: Phase


class Marked(torch.Tensor):
    pass


def test_nothing_is_unpickled_and_only_allowed_classes_are_built(monkeypatch):
    monkeypatch.setattr(torch, "load", None)
    (marked := X[:3].as_subclass(Marked)).mark = b""
    state = {"plan": Plan(Phase.COLD), "marked": marked, "pair": TwoTensor(X[:2], -X[:2]), "on": torch.device("cpu")}
    with pytest.raises(ConfigError, match="add_safe_globals"):
        unpacked(packed(state))
    with torch.serialization.safe_globals([Plan, Phase, Marked, TwoTensor, getattr]):
        found = unpacked(packed(state))
    assert (repr(found), found["marked"].mark) == (repr(state), b"")


@pytest.mark.parametrize("limit", ["MOST_DESCRIPTION_BYTES", "MEMORY_BYTES"])
def test_a_state_that_cannot_fit_is_refused(limit, monkeypatch):
    monkeypatch.setattr(packing, limit, 10)
    with pytest.raises(RunFailedError, match="at most 10"):
        unpacked(packed({"x": X}))


def test_a_tensor_that_occurs_twice_is_sent_once():
    pieces = [*packed({"a": X, "b": [X], "alias": X.detach()})]
    state = unpacked(iter(pieces))
    assert len(pieces) == X.nbytes // PIECE + 1
    assert state["b"][0] is state["a"] is not state["alias"]
    assert state["a"].is_set_to(state["alias"])


def test_copy_on_write_vectors_are_read_without_a_copy_and_arrive_apart():
    lazy = (x := X.clone())._lazy_clone()
    state = unpacked(packed({"x": x, "lazy": lazy}))
    assert torch._C._is_cow_tensor(x)
    assert torch._C._is_cow_tensor(lazy)
    assert torch.equal(state["x"].zero_() + state["lazy"], X)


def write_to_small_disk(file, content, start, write=os.pwrite):
    """It takes a few bytes at a time, and is full in the middle of a piece."""
    if start > 5.5 * PIECE:
        raise OSError(errno.ENOSPC, "No space left on device")
    return write(file, content[:300], start)


@pytest.mark.parametrize("folder", ["fine", "missing", "almost full", "fills up"])
def test_without_room_in_the_temporary_folder_a_state_waits_in_memory(folder, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing" if folder == "missing" else tmp_path))
    monkeypatch.setattr(shelf, "SPARE_BYTES", shutil.disk_usage(tmp_path).total if folder == "almost full" else 0)
    files, make = [], tempfile.TemporaryFile
    monkeypatch.setattr(tempfile, "TemporaryFile", lambda **options: files.append(make(**options)) or files[-1])
    if folder == "fills up":
        monkeypatch.setattr(os, "pwrite", write_to_small_disk)
    kept = spool.Spool(packed({"x": X}))
    assert all(each.closed for each in files) == (folder != "fine")  # so the room is free again at once
    assert torch.equal(unpacked(kept.pieces())["x"], X)
    assert ["TMPDIR" in each and str(tmp_path) in each for each in caplog.messages] == [True] * (folder != "fine")
    assert not [*tmp_path.iterdir()]
    assert all(each.closed for each in files)


class Team:
    """Three workers, of which the last two have left. Worker 0 has the state."""

    def __init__(self, folder, pool, stack):
        self.folder, self.pool, self.stack, self.is_over = folder, pool, stack, threading.Event()
        self.donor, *others = (each.result()[0] for each in [self.join(rank) for rank in range(3)])
        for each in others:
            each.close()
        until(lambda: len(self.donor.view.members) == 1)

    def join(self, rank, make_room=None):
        def joined():
            seat = PeerSettings(Rendezvous(self.folder), rank, 3, "127.0.0.1", 60.0, 60.0)
            if found := joining.join(seat, lambda: 7 * hasattr(self, "donor"), self.is_over.is_set, bool, make_room):
                self.stack.callback(found[0].close)
            return found

        return self.pool.submit(joined)

    def admit(self, count, before_piece, state):
        """Admit so many workers at once. `before_piece` gets the receiver's name and the number of each piece."""
        send = self.donor.links.send

        def watched(name, key, parts=()):
            if key[0] == "state":
                before_piece(name, key[1])
            send(name, key, parts)

        until(lambda: len(self.donor.waiting()) == count)
        with mock.patch.object(self.donor.links, "send", watched):
            return admitting.admit(self.donor, lambda: state, from_neighbour=False)


def until(holds):
    deadline_s = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < deadline_s
        time.sleep(0.005)


@pytest.fixture
def team(tmp_path):
    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        yield (team := Team(tmp_path, pool, stack))
        team.is_over.set()


def test_the_donor_is_only_a_few_pieces_ahead_and_may_then_change_its_tensors(team):
    back, ahead, x = team.join(1, make_room := mock.Mock()), [], X.clone()

    def note(name, number):
        ahead.append(number - team.donor.links.peer(name).inbox.get(("state", "taken"), [0])[0])
        make_room.assert_not_called()

    assert team.admit(1, note, {"x": x}) == [1]
    x.zero_()
    assert torch.equal(back.result()[1]["x"], X)
    assert max(ahead) < transfer.WINDOW < len(ahead)
    make_room.assert_called_once()


def test_a_worker_keeps_its_own_state_if_the_donor_dies_halfway(team):
    back = team.join(1, make_room := mock.Mock())
    team.admit(1, lambda _, number: number == 20 and team.donor.close(), {"x": X})
    restarted = [team.join(0), team.join(2)]
    assert [each.result()[1] for each in (back, *restarted)] == [7] * 3  # they begin from their checkpoints
    make_room.assert_not_called()


@pytest.mark.parametrize("fate", ["dies", "freezes"])
def test_the_donor_serves_the_others_if_a_receiver_fails_halfway(team, fate, monkeypatch):
    receive, thawed = transfer.Transfer.receive, threading.Event()

    def fail(membership):
        team.is_over.set()  # it does not try again
        if fate == "dies":
            membership.close()
        else:
            is_silent = team.donor.is_silent
            team.donor.is_silent = lambda peer, *share: peer.name == membership.name or is_silent(peer, *share)
            thawed.wait(60)

    def failing(self, name):
        for number, piece in enumerate(receive(self, name)):
            if number == 20 and self.membership.rank == 1:
                fail(self.membership)
            yield piece

    monkeypatch.setattr(transfer.Transfer, "receive", failing)
    victim, other = team.join(1), team.join(2)
    team.admit(2, lambda *_: None, {"x": X})
    assert torch.equal(other.result()[1]["x"], X)
    until(lambda: [*team.donor.view.members] == [0, 2])
    thawed.set()
    assert victim.result() is None


def test_a_state_that_keeps_arriving_does_not_count_against_the_timeout(team):
    back, donor = team.join(1), team.donor
    team.admit(1, lambda *_: None, {"x": X})
    joined = back.result()[0]
    until(lambda: donor.links.peer(joined.name).status["pieces"] == joined.pieces_received > 0)
    donor._check_wait(2 * donor.settings.timeout_s, "a mean")
    donor.drops_stuck = False
    donor.progress_s -= donor.settings.timeout_s
    with pytest.raises(RunFailedError, match="longer than timeout_s"):
        donor._check_wait(2 * donor.settings.timeout_s, "a mean")
