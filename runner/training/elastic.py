"""Training on real processes that may fail and return (`failures.collective=continue`).

Machines that cannot use gloo also train like this. Their run needs all workers, and saves the state of each.
"""

import contextlib
import gc
import os
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import torch
import torch.distributed as dist

from distsgd.core.elastic.local_group import LocalGroup
from distsgd.core.elastic.membership import ExcludedError
from distsgd.core.elastic.settings import PeerSettings
from distsgd.core.faults import Faults
from distsgd.core.real import interfaces
from distsgd.runner.errors import HaltedError
from distsgd.runner.machine.halting import SIGNALS
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.meeting import apart, team_of
from distsgd.runner.settings.schema import Config
from distsgd.runner.training.incarnation import Incarnation


def train_elastically(config: Config, folder: Path, device: torch.device, rank: int) -> None:
    """Take part in the run as the process `rank`, until it has finished. An excluded worker joins again."""
    run, host = RunFolder(folder), _address(config)
    is_apart, team = apart(folder) is not None, team_of(folder, config)
    needs_all, faults = is_apart and not config.is_elastic, Faults()

    def is_over() -> bool:
        return SIGNALS.number is not None or run.summary_file.exists()

    def checkpoint() -> int | None:
        return max(checkpoints.steps(folder), default=0 if is_apart else None)  # another machine may have one

    def are_enough(count: int) -> bool:
        return not needs_all or count == config.workers

    def live_once(settings: PeerSettings) -> None:
        incarnation = Incarnation(config, run, device, rank)  # built first, so that the others never wait for it
        incarnation.worker.faults, faults.is_spoiled = faults, False
        with contextlib.closing(incarnation), contextlib.suppress(ExcludedError):
            offered = (checkpoint() or 0) if is_apart else 0
            terms = {"checkpoint": checkpoint, "is_over": is_over, "are_enough": are_enough, "offered": offered}
            if joined := incarnation.lifecycle.join(settings, **terms):
                with contextlib.closing(joined[0]):
                    incarnation.live(*joined)

    with _local_group(config, rank) as local, contextlib.closing(team.store):
        times = config.launcher.timeout_s if needs_all else config.detection_s, config.launcher.timeout_s
        settings = PeerSettings(team, rank // local.size, config.workers, host, *times, local)
        while not local.of_first(is_over()):
            live_once(settings)
            gc.collect()  # an excluded worker frees its model before it builds the next
        if (number := local.of_first(SIGNALS.number)) is not None:
            raise HaltedError(0, number)


@contextlib.contextmanager
def _local_group(config: Config, rank: int) -> Iterator[LocalGroup]:
    """Make the processes of this worker torch's default group. The supervisor names the file in which they meet."""
    if (size := config.gpus_per_worker) == 1:
        yield LocalGroup()
        return
    os.environ.update(GLOO_SOCKET_IFNAME=interfaces.LOOPBACK, NCCL_SOCKET_IFNAME=interfaces.LOOPBACK)
    backend = "gloo" if config.backend == "gloo" else "cpu:gloo,cuda:nccl"
    address, timeout = Path(os.environ["DISTSGD_WORKER_STORE"]), timedelta(seconds=config.launcher.timeout_s)
    store = dist.FileStore(str(address), size)  # type: ignore[attr-defined]
    dist.init_process_group(backend, store=store, rank=rank % size, world_size=size, timeout=timeout)
    yield LocalGroup(dist.group.WORLD)
    dist.destroy_process_group()


def _address(config: Config) -> str | None:
    """Return the address to listen on, or None for all of them."""
    several_machines = config.launcher.on_slurm or config.launcher.rendezvous is not None
    interfaces.settle_variables(several_machines=several_machines)
    if (several_machines or config.launcher.emulated) and (names := os.environ.get("GLOO_SOCKET_IFNAME")):
        return next(address for address, name in interfaces.addresses().items() if name == names.split(",")[0])
    return None if several_machines else "127.0.0.1"
