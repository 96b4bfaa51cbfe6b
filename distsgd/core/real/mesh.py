"""Maps processes to workers, and creates their process groups and their shared batch queue."""

import hashlib
import itertools
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from distsgd.algorithms.worker import Group
from distsgd.core.real.store import default_store

NO_TIMEOUT = timedelta(days=365)
MOST_PARTS = 16


class Mesh:
    """The layout of a run's processes. All processes must create it together.

    Each worker is a row of `per_worker` ranks, and `local_rank` is the place in it. Each server is one more rank.
    """

    neighbours: dist.ProcessGroup | None = None  # carries the exchanges; None is the default group
    parts: frozenset[Group] = frozenset()

    def __init__(
        self,
        per_worker: int,
        backend: str,
        servers: int = 0,
        asynchronous: bool = False,
        place: tuple[int, int] | None = None,
    ) -> None:
        """A `place` is (rank, ranks) in a run that may lose workers. The process group then holds one worker."""
        self.rank, processes = place or (dist.get_rank(), dist.get_world_size())
        self.ranks, self.per_worker = processes - servers, per_worker
        self.workers, self.servers = self.ranks // per_worker, servers
        self.is_server = self.rank >= self.ranks
        self.worker, self.local_rank = divmod(self.rank, per_worker)
        if self.is_server:
            self.worker, self.local_rank = self.member_of(self.rank), 0
        self.host_staged = backend == "gloo"  # gloo's point-to-point moves host memory only
        everybody = list(range(processes))
        # Asynchronous messages have no timeout, because a long silence is normal.
        self.quiet = new_group(everybody, NO_TIMEOUT) if asynchronous else None
        row = everybody[self.rank - self.local_rank :][:per_worker] if not self.is_server else [self.rank]
        self.inside = None if per_worker == 1 else dist.group.WORLD if place else new_group(row)
        # The first process of an asynchronous worker sends the others their orders. The last order comes only when
        # the slowest worker has finished.
        self.orders = new_group(row, NO_TIMEOUT) if asynchronous and per_worker > 1 else None
        self.training: dist.ProcessGroup | None = None  # all processes but the servers; None is the default group
        if servers:
            self.training = new_group([self.rank] if self.is_server else everybody[: self.ranks])
        self.groups: dict[tuple[int, ...], dist.ProcessGroup] = {}

    def process_of(self, member: int) -> int:
        """Return the first process of a worker or server."""
        return member * self.per_worker if member < self.workers else self.ranks + member - self.workers

    def member_of(self, process: int) -> int:
        """Return the worker or server that a process belongs to."""
        return process // self.per_worker if process < self.ranks else self.workers + process - self.ranks

    def home(self, device: torch.device) -> torch.device:
        """Return where this device's vectors must be for sending: on the CPU for gloo, where they are for NCCL."""
        return torch.device("cpu") if self.host_staged else device

    def broadcast(self, x: Tensor, source: int, group: dist.ProcessGroup | None = None) -> Tensor:
        """Return the source's x on the device of the local x, which may be overwritten."""
        travelling = x.to(self.home(x.device))
        dist.broadcast(travelling, source, group=group)
        return travelling.to(x.device)

    def peer(self, worker: int) -> int:
        """Return the process of another worker that has the same local rank as this one."""
        return worker * self.per_worker + self.local_rank

    def keeps(self, group: Group) -> bool:
        """Return whether a group gets a process group, which holds threads and sockets until the run ends.

        All members must answer alike, and a method may draw new groups for ever. So these are only the rows and the
        columns of the grids that the workers fill, and the declared `parts`.
        """
        first, count = group.ranks[0], self.workers // group.size
        is_row = first % group.size == 0 and group.ranks[-1] - first == group.size - 1
        is_in_grid = self.workers % group.size == 0 and (is_row or group.ranks == (*range(first, self.workers, count),))
        return is_in_grid or group in self.parts

    def part(self, group: Group) -> None:
        """Declare a group that will last a while. All workers must call this, also those that are not in it."""
        if len(self.parts) < MOST_PARTS and not self.keeps(group):
            self.parts |= {group}

    def across(self, group: Group) -> dist.ProcessGroup:
        """Return the process group that joins this process with its counterparts in other workers."""
        return self.group_of([self.peer(worker) for worker in group.ranks])

    def group_of(self, ranks: Sequence[int]) -> dist.ProcessGroup:
        """Return the group of these processes. They must ask for it together the first time."""
        if (key := tuple(ranks)) not in self.groups:
            self.groups[key] = new_group(list(ranks))
        return self.groups[key]


def new_group(ranks: list[int], timeout: timedelta | None = None, **options: Any) -> dist.ProcessGroup:
    """Create a process group. Only its members call this. The default timeout is `launcher.timeout_s`.

    They meet under the group's name. Torch's own name counts all groups that a process has made, and so differs among
    the members once some of them have been in a group without the others. Ours counts only groups of these members.
    """
    c10d: Any = dist.distributed_c10d
    members = hashlib.sha256(repr(sorted(map(int, ranks))).encode()).hexdigest()[:32]
    number = sum(name.startswith(members) for name in c10d._world.pg_names.values())
    usual, c10d._process_group_name = c10d._process_group_name, lambda *_, **__: f"{members}{number}"
    try:
        made = dist.new_group(
            ranks, timeout=timeout or default_store().timeout, use_local_synchronization=True, **options
        )
    finally:
        c10d._process_group_name = usual
    assert isinstance(made, dist.ProcessGroup)
    return made


class SharedBatchQueue:
    """The `BatchQueue` of real processes: a counter in the group's store. Every process must create it."""

    _made = itertools.count()

    def __init__(self, total: int) -> None:
        self.total = total
        self.before = 0  # taken before the run was resumed
        self._store, self._key = default_store(), f"batches of run {next(self._made)}"

    def take(self) -> int | None:
        number = self.before + self._store.add(self._key, 1) - 1
        return number if number < self.total else None

    @property
    def taken(self) -> int:
        """How many mini-batches all processes together have taken."""
        return min(self.total, self.before + int(self._store.add(self._key, 0)))
