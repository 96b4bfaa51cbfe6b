"""Uploads and downloads a checkpoint with all ranks together. `bucket_saves.py` has the format."""

import itertools
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from distsgd.core.elastic.packing import State
from distsgd.core.meeting import places
from distsgd.errors import require
from distsgd.own_loop.bucket_saves import BucketSaves, Save
from distsgd.own_loop.together import gather, saving_into, say, together

if TYPE_CHECKING:
    from distsgd.own_loop.optimizer import DistributedOptimizer

AFRESH = "To begin afresh, delete that folder or use another"
DOWNLOADS = 2
T = TypeVar("T")


def uploaders(optimizer: "DistributedOptimizer", leads: bool) -> Sequence[int]:
    """Return the ranks whose states go into a bucket, or none if that is up to another worker."""
    worker, loop = optimizer._stepper.worker, optimizer._membership
    if loop is None:
        return [*range(worker.mesh.ranks)]
    if loop.transport is None:
        leads = loop.has_led if worker.is_over else worker.rank == 0
    return worker.mesh.rows[worker.rank][: None if loop.local.is_sharded else 1] if leads else ()


def upload(
    optimizer: "DistributedOptimizer", saves: BucketSaves, state: State, ranks: Sequence[int], is_copy: bool
) -> None:
    worker, mesh = optimizer._stepper.worker, optimizer._stepper.worker.mesh
    may_fail = is_copy or (mesh.is_elastic and not worker.is_over)

    def attempt(action: Callable[[], T]) -> T:
        with saving_into(optimizer, saves, may_fail):
            return action() if may_fail else _patiently(optimizer, saves, action)

    last = max(gather(optimizer, attempt(saves.newest)))
    if mesh.is_elastic and last.number > worker.step:
        say(optimizer, f"DOES NOT SAVE step {worker.step} into {saves}, which has step {last.number}. {AFRESH}")
        return
    new = Save(max(last.number, *gather(optimizer, worker.step)), last.turn + 1, state["label"])
    attempt(lambda: saves.write(new, mesh.rank, state) if mesh.rank in ranks else None)
    attempt(lambda: saves.complete(new, ranks) if mesh.rank == ranks[0] else None)


def download(optimizer: "DistributedOptimizer", saves: BucketSaves, newer_than: int) -> State:
    """Return a state for this rank. It is empty if the bucket has no newer one."""
    mesh, tried = optimizer._stepper.worker.mesh, None

    def attempt(action: Callable[[], T]) -> T:
        with together(optimizer, f"load from {saves}"):
            return _patiently(optimizer, saves, action)

    for _ in range(DOWNLOADS) if mesh.is_elastic else itertools.count():
        last = max(gather(optimizer, attempt(saves.newest)))
        if last.number <= newer_than:
            if newer_than < 0 and (others := attempt(saves.other_copies)):
                say(optimizer, f"finds no checkpoint in {saves}. To resume from {others[-1]}, pass that to load()")
            return {}
        require(last != tried, "folder", str(saves), f"a part of the checkpoint {last} is missing", "delete the rest")
        if mesh.is_elastic:
            say(optimizer, f"loads step {last.number} from {saves}. {AFRESH}")
        state = attempt(partial(saves.read, tried := last, mesh.rank, may_map=not mesh.is_elastic))
        if all(gather(optimizer, bool(state))):
            return state
        del state
    say(optimizer, f"stops loading from {saves}, because living workers keep saving there. It will get their state")
    return {}


def _patiently(optimizer: "DistributedOptimizer", saves: BucketSaves, action: Callable[[], T]) -> T:
    timeout_s = optimizer._stepper.worker.mesh.timeout.total_seconds() / 2  # the other ranks wait meanwhile
    return places.unless_refused(saves.bucket, "folder", action, timeout_s)
