"""Sets up a run's process group: the backend, the network interface and the timeout."""

import contextlib
import os
from collections.abc import Iterator
from datetime import timedelta

import torch
import torch.distributed as dist
from torch.distributed.rendezvous import rendezvous

from distsgd.core.real import interfaces
from distsgd.core.real.interfaces import interface
from distsgd.runner.settings.schema import Config


@contextlib.contextmanager
def process_group(config: Config) -> Iterator[None]:
    """Join the run's process group. The rank and the address come from the launcher's environment variables."""
    backend = "gloo" if config.backend == "gloo" else "cpu:gloo,cuda:nccl"
    timeout = timedelta(seconds=config.launcher.timeout_s)
    several_machines = config.launcher.on_slurm or config.launcher.rendezvous is not None
    interfaces.settle_variables(several_machines=several_machines)
    store, rank, processes = next(rendezvous("env://", timeout=timeout))
    store.set_timeout(timeout)  # subgroups take their timeout from here
    # gloo otherwise asks the resolver for this host's name, which hangs if the host has none.
    through = interface(store, rank, processes) if several_machines else interfaces.LOOPBACK
    os.environ.setdefault("GLOO_SOCKET_IFNAME", through)
    if not (several_machines or config.launcher.emulated):  # so that no other machine can connect
        os.environ.update(GLOO_SOCKET_IFNAME=through, NCCL_SOCKET_IFNAME=through)
    dist.init_process_group(backend, store=store, rank=rank, world_size=processes, timeout=timeout)
    if config.backend == "nccl":
        prepare_nccl(torch.device(config.device))
    yield
    dist.destroy_process_group()


def prepare_nccl(device: torch.device) -> None:
    """Let some of the ranks communicate over NCCL without the others. All ranks must call this."""
    # Up to torch 2.14 the first operation creates the communicator, which needs every rank. That must not be an
    # exchange, because a worker without a partner skips it.
    first = torch.zeros(1, device=device)
    dist.all_reduce(first)
    first.item()  # waits for the GPU
    # From torch 2.15 on, NCCL binds the default group to a GPU. A subgroup of a bound group is split from its
    # communicator, which hangs unless every rank joins. Unbinding also keeps barriers on gloo.
    assert dist.group.WORLD is not None
    dist.group.WORLD.bound_device_id = None
