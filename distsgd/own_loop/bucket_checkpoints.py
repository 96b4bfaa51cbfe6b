"""Uploads and downloads a checkpoint with all ranks together. `bucket_saves.py` has the format."""

import itertools
from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar

from distsgd.core.elastic.packing import State
from distsgd.core.meeting import places
from distsgd.errors import require
from distsgd.own_loop.bucket_saves import BucketSaves, Save
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.stepper import Stepper
from distsgd.own_loop.together import gather, saving_into, say, together

AFRESH = "To begin afresh, delete that folder or use another"
DOWNLOADS = 2
T = TypeVar("T")


def uploaders(stepper: Stepper, loop: ElasticLoop | None, leads: bool) -> Sequence[int]:
    """Return the ranks whose states go into a bucket, or none if that is up to another worker."""
    worker = stepper.worker
    if loop is None:
        return [*range(worker.mesh.ranks)]
    if loop.transport is None:
        leads = loop.has_led if worker.is_over else worker.rank == 0
    return worker.mesh.rows[worker.rank][: None if loop.local.is_sharded else 1] if leads else ()


def upload(stepper: Stepper, saves: BucketSaves, state: State, ranks: Sequence[int], is_copy: bool) -> None:
    worker, mesh = stepper.worker, stepper.worker.mesh
    may_fail = is_copy or (mesh.is_elastic and not worker.is_over)

    def attempt(action: Callable[[], T]) -> T:
        with saving_into(stepper, saves, may_fail):
            return action() if may_fail else _patiently(stepper, saves, action)

    last = max(gather(stepper, attempt(saves.newest)))
    if mesh.is_elastic and last.number > worker.step:
        say(stepper, f"DOES NOT SAVE step {worker.step} into {saves}, which has step {last.number}. {AFRESH}")
        return
    new = Save(max(last.number, *gather(stepper, worker.step)), last.turn + 1, state["label"])
    attempt(lambda: saves.write(new, mesh.rank, state) if mesh.rank in ranks else None)
    attempt(lambda: saves.complete(new, ranks) if mesh.rank == ranks[0] else None)


def download(stepper: Stepper, saves: BucketSaves, newer_than: int) -> State:
    """Return a state for this rank. It is empty if the bucket has no newer one."""
    mesh, tried = stepper.worker.mesh, None

    def attempt(action: Callable[[], T]) -> T:
        with together(stepper, f"load from {saves}"):
            return _patiently(stepper, saves, action)

    for _ in range(DOWNLOADS) if mesh.is_elastic else itertools.count():
        last = max(gather(stepper, attempt(saves.newest)))
        if last.number <= newer_than:
            if newer_than < 0 and (others := attempt(saves.other_copies)):
                say(stepper, f"finds no checkpoint in {saves}. To resume from {others[-1]}, pass that to load()")
            return {}
        require(last != tried, "folder", str(saves), f"a part of the checkpoint {last} is missing", "delete the rest")
        if mesh.is_elastic:
            say(stepper, f"loads step {last.number} from {saves}. {AFRESH}")
        state = attempt(partial(saves.read, tried := last, mesh.rank, may_map=not mesh.is_elastic))
        if all(gather(stepper, bool(state))):
            return state
        del state
    say(stepper, f"stops loading from {saves}, because living workers keep saving there. It will get their state")
    return {}


def _patiently(stepper: Stepper, saves: BucketSaves, action: Callable[[], T]) -> T:
    timeout_s = stepper.worker.mesh.timeout.total_seconds() / 2  # the other ranks wait meanwhile
    return places.unless_refused(saves.bucket, "folder", action, timeout_s)
