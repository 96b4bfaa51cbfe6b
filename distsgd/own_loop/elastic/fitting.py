"""Refuses a worker that does not fit into a running training, before it can disturb the others."""

from collections.abc import Mapping

from distsgd.core.elastic import timing
from distsgd.core.elastic.rendezvous import is_dead
from distsgd.core.elastic.settings import PeerSettings
from distsgd.core.files import Row
from distsgd.core.meeting.liveness import rewritten
from distsgd.errors import ConfigError
from distsgd.own_loop.diagnosis.checks import check_same


def check_before_joining(own: PeerSettings) -> None:
    for rank in own.rendezvous.present():
        _check_size(own, own.rendezvous.record(rank))
    _check_rank_is_free(own)


def check_member(own: PeerSettings, record: Row) -> None:
    _check_size(own, record)
    check_settings(own, record.get("compared", {}))


def check_settings(own: PeerSettings, theirs: Mapping[str, object]) -> None:
    known = {key: value for key, value in theirs.items() if key in own.compared}
    if "shared" in known:  # the final models of commit 885c5dc4 list their GradScaler
        names = [name for name in str(known["shared"]).split(", ") if not name.endswith("GradScaler")]
        known["shared"] = ", ".join(names) or "nothing"
    check_same(f"the training in {own.rendezvous}", known, own.title, own.compared)


def _check_size(own: PeerSettings, record: Row) -> None:
    """Living workers who count differently would never let this worker in."""
    if (theirs := record.get("processes", own.local.size)) != own.local.size and not own.local.has_one_link:
        problem = f"has {own.local.size} processes, but those in {own.rendezvous} have {theirs}"
        remedy = "give all workers the same number of processes"
        if own.seats is not None and not own.local.is_sharded:
            remedy += ", or begin a training with --batch split"
        raise ConfigError("worker", ..., problem, remedy)
    if (theirs := record.get("size", own.size)) != own.size:
        problem = f"the training in {own.rendezvous} has {theirs} workers"
        raise ConfigError("workers", own.size, problem, f"pass rank= and workers={theirs}, or use another folder")


def _check_rank_is_free(own: PeerSettings) -> None:
    """Refuse a rank whose record another process still rewrites. Its age says nothing, because clocks may differ."""
    rendezvous, rank = own.rendezvous, own.rank
    if (record := rendezvous.record(rank)) and not is_dead(record):
        within_s = 2 * timing.BEATS_PER_RECORD * timing.LONGEST_BEAT_S
        poll_s = max(timing.LONGEST_BEAT_S / 10, rendezvous.store.poll_s)
        if rewritten(lambda: rendezvous.record(rank), record, within_s, poll_s):
            raise own.rank_is_taken(record)
