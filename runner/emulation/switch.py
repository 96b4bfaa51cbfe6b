"""The process that holds the emulated hosts: with it, and with the processes that run on them, they are gone."""

from __future__ import annotations

import multiprocessing
import os
import signal
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from multiprocessing.connection import Connection
from typing import Any

from distsgd.runner.cluster import make
from distsgd.runner.cluster.links import Link
from distsgd.runner.emulation import cabling, namespaces
from distsgd.runner.errors import RunFailedError
from distsgd.runner.machine.lifeline import die_with, die_with_parent
from distsgd.runner.schema import Config

PORT = 29500
"""Of the run's store, which lies on the switch. It is free: nobody else is in that network."""
PATIENCE_S = 60.0
GONE = "the process that held the emulated hosts was killed; the same command goes on"
Named = Mapping[tuple[int, int], Link]
"""Links from one host to another."""


@dataclass(frozen=True)
class Hosts:
    """Hosts that there are while a process holds them.

    Args:
        switch: the id of that process.
        networks: by rank, the open file of it that is the network of the rank's host.
        has_users: whether they belong to a user namespace, that of the process.
    """

    switch: int
    networks: Sequence[int]
    has_users: bool

    def enter(self, rank: int) -> None:
        """Move this process, which has one thread as yet, onto the host of a rank, and let it end with the switch.

        Raises:
            OSError: the switch is gone.
        """
        there = f"/proc/{self.switch}"
        if self.has_users:
            _enter(f"{there}/ns/user", namespaces.USERS)
        _enter(f"{there}/fd/{self.networks[rank]}", namespaces.NETWORK)
        os.environ |= {
            "GLOO_SOCKET_IFNAME": cabling.CABLE,
            "MASTER_ADDR": cabling.SWITCH,
            "MASTER_PORT": str(PORT),
        }
        die_with(self.switch)


def _enter(path: str, kind: int) -> None:
    namespace = os.open(path, os.O_RDONLY)
    try:
        namespaces.enter(namespace, kind)
    finally:
        os.close(namespace)


@contextmanager
def hosts_of(config: Config) -> Iterator[Hosts]:
    """The hosts of a run, one for each node and for each server that has its own; gone at the end.

    Raises:
        RunFailedError: they cannot be made, or the process that held them was killed.
    """
    network, servers = make.network(config), make.server_nodes(config)
    hosts = max([config.nodes - 1, *servers]) + 1
    places = [*(rank // config.gpus_per_node for rank in range(config.ranks)), *servers]
    with connected(hosts, network.inter, network.named, places, config.launcher.slower) as made:
        yield made


@contextmanager
def connected(hosts: int, usual: Link, named: Named, places: Sequence[int], slower: float = 1.0) -> Iterator[Hosts]:
    """So many hosts, with these links between them; errors as `hosts_of`.

    Args:
        places: by rank, its host.
        slower: how many times slower than asked for the links are.
    """
    context = multiprocessing.get_context("forkserver")
    here, there = context.Pipe(duplex=False)
    process = context.Process(target=_hold, args=(there, places, (hosts, usual, named, slower)), name="switch")
    process.start()
    there.close()
    try:
        made = here.recv() if here.poll(PATIENCE_S) else f"not within {PATIENCE_S:g} s"
        if not isinstance(made, Hosts):
            raise RunFailedError(f"the hosts could not be made: {made}")
        yield made
    except Exception as error:
        if process.is_alive() or isinstance(error, RunFailedError):
            raise
        raise RunFailedError(GONE) from error
    finally:
        here.close()
        process.kill()
        process.join()


def _hold(pipe: Connection, places: Sequence[int], wanted: tuple[int, Link, Named, float]) -> None:
    """Make the hosts, tell of them, and change their links when that is due, until this process is ended."""
    for number in (signal.SIGINT, signal.SIGHUP, signal.SIGTERM):  # which reach all processes of a terminal
        signal.signal(number, signal.SIG_IGN)
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())  # torch misses the names of the hosts
    try:
        has_users = namespaces.enter_own_network()
        made = cabling.Cabling(*wanted)
        store = _store()
    except Exception as error:
        pipe.send(f"{type(error).__name__}: {error}")
        return
    die_with_parent()
    pipe.send(Hosts(os.getpid(), [made.networks[host] for host in places], has_users))
    pipe.close()
    for time_s in cabling.changes(wanted[2]):
        store.wait([cabling.DUE.format(time_s)])
        made.change(time_s)
    signal.pause()


def _store() -> Any:
    from datetime import timedelta

    from torch.distributed import TCPStore  # type: ignore[attr-defined]

    return TCPStore(cabling.SWITCH, PORT, is_master=True, wait_for_workers=False, timeout=timedelta(days=365))
