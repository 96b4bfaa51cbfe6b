"""A process's place among workers that share a folder instead of a process group."""

import os
from datetime import timedelta
from pathlib import Path
from typing import Any, TypeVar

import torch.distributed as dist

from distsgd.algorithms.worker import Group
from distsgd.core.elastic.membership import PeerSettings
from distsgd.core.elastic.rendezvous import DETECTION_S, Rendezvous
from distsgd.core.real import interfaces
from distsgd.errors import ConfigError, require
from distsgd.own_loop.layout import Layout

T = TypeVar("T")
DEFAULT_FOLDER = "elastic-team"


class Place(Layout):
    """Each process is a worker. Creating it needs no other process."""

    def __init__(self, folder: Any, rank: Any, workers: Any, detection_s: Any, timeout_s: float) -> None:
        is_path = isinstance(folder, str | os.PathLike) and folder != ""
        require(folder is True or is_path, "elastic", folder, "must be True, or a folder that all workers share")
        self.folder = Path(DEFAULT_FOLDER if folder is True else folder).expanduser().absolute()
        self.detection_s = DETECTION_S if detection_s is None else detection_s
        is_time = isinstance(self.detection_s, int | float) and self.detection_s > 0
        require(is_time, "detection_s", detection_s, "must be a positive number")
        rank, workers = _given_by_the_launcher() if rank is None and workers is None else (rank, workers)
        require(isinstance(workers, int) and workers > 0, "workers", workers, "must be the number of all workers")
        require(isinstance(rank, int) and 0 <= rank < workers, "rank", rank, f"must be from 0 to {workers - 1}")

        self.rank = self.worker = rank
        self.ranks = self.workers = workers
        self.rows, self.row = [(each,) for each in range(workers)], (rank,)
        self.per_worker, self.local_rank, self.servers, self.is_server, self.host_staged = 1, 0, 0, False, True
        self.inside, self.timeout = None, timedelta(seconds=timeout_s)
        per_node = int(os.environ.get("LOCAL_WORLD_SIZE", 1))  # torchrun sets it
        self.node = Group(tuple(each for each in range(workers) if each // per_node == rank // per_node))
        self.host = _address(on_one_machine=per_node >= workers)

    def seat(self, training: Path) -> PeerSettings:
        return PeerSettings(
            Rendezvous(training), self.rank, self.workers, self.host, self.detection_s, self.timeout.total_seconds()
        )

    def gather(self, value: T) -> list[T]:
        """Assume that all workers have this value. They compare their settings when they join."""
        return [value] * self.ranks


def _given_by_the_launcher() -> tuple[int, int]:
    """Return this process's rank and the number of workers."""
    env = os.environ
    if dist.is_initialized():
        return dist.get_rank(), dist.get_world_size()
    if "RANK" in env and "WORLD_SIZE" in env:
        return int(env["RANK"]), int(env["WORLD_SIZE"])
    if "SLURM_ARRAY_TASK_ID" in env:
        task, first, count = (int(env[f"SLURM_ARRAY_TASK_{name}"]) for name in ("ID", "MIN", "COUNT"))
        return (task - first) // int(env.get("SLURM_ARRAY_TASK_STEP", 1)), count
    remedy = "set RANK and WORLD_SIZE, use torchrun or a SLURM array, or pass rank= and workers="
    raise ConfigError("rank", None, "this process does not know which worker it is", remedy)


def _address(on_one_machine: bool) -> str | None:
    """Return the address to listen on, or None for all of them."""
    if not (names := os.environ.get("GLOO_SOCKET_IFNAME")):
        return "127.0.0.1" if on_one_machine else None
    known = {name: address for address, name in reversed(interfaces.addresses().items())}
    name, remedy = names.split(",")[0], f"unset it, or name one of {', '.join(sorted(known))}"
    require(name in known, "GLOO_SOCKET_IFNAME", names, "this machine has no such network interface", remedy)
    return known[name]
