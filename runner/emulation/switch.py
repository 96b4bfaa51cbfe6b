"""The switch process owns the emulated hosts. They disappear once the switch and all workers have exited."""

import multiprocessing
import os
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from datetime import timedelta
from multiprocessing.connection import Connection

from distsgd.runner.cluster import make
from distsgd.runner.cluster.links import Link
from distsgd.runner.emulation import cabling, namespaces
from distsgd.runner.emulation.cabling import Named
from distsgd.runner.errors import RunFailedError
from distsgd.runner.machine.lifeline import die_with, die_with_parent
from distsgd.runner.settings.schema import Config

PORT = 29500  # the run's store listens here; the port is always free in the switch's private network
TIMEOUT_S = 60.0
DUE = "links change at {} s"  # rank 0 sets this key in the store when its clock reaches that time
GONE = "the process that held the emulated hosts was killed; run the same command again to resume"


@dataclass(frozen=True)
class Hosts:
    switch: int  # the id of the switch process
    networks: Sequence[int]  # for each rank, that process's file descriptor of the host's namespace
    has_users: bool  # whether the hosts belong to a user namespace

    def enter(self, rank: int) -> None:
        """Move this single-threaded process onto the host of a rank, and make it exit when the switch does."""
        if self.has_users:
            namespaces.enter(f"/proc/{self.switch}/ns/user", namespaces.USERS)
        namespaces.enter(f"/proc/{self.switch}/fd/{self.networks[rank]}", namespaces.NETWORK)
        os.environ.update(GLOO_SOCKET_IFNAME=cabling.CABLE, MASTER_ADDR=cabling.SWITCH, MASTER_PORT=str(PORT))
        die_with(self.switch)


def hosts_of(config: Config) -> AbstractContextManager[Hosts]:
    """Create a host for each node of a run, including the nodes of parameter servers."""
    network = make.network(config)
    places = [*(rank // config.gpus_per_node for rank in range(config.ranks)), *network.server_nodes]
    return connected(max(places) + 1, network.inter, network.named, places, config.launcher.slower)


@contextmanager
def connected(hosts: int, usual: Link, named: Named, places: Sequence[int], slower: float = 1.0) -> Iterator[Hosts]:
    """Create hosts whose links are slowed down by the factor `slower`. `places` gives the host of each rank."""
    context = multiprocessing.get_context("forkserver")
    reader, writer = context.Pipe(duplex=False)
    process = context.Process(target=_switch, args=(writer, hosts, usual, named, places, slower), name="switch")
    process.start()
    writer.close()
    try:
        answer = reader.recv() if reader.poll(TIMEOUT_S) else f"timed out after {TIMEOUT_S:g} s"
        if not isinstance(answer, Hosts):
            raise RunFailedError(f"the hosts could not be created: {answer}")
        yield answer
    except Exception as error:
        if process.is_alive() or isinstance(error, RunFailedError):
            raise
        raise RunFailedError(GONE) from error
    finally:
        reader.close()
        process.kill()
        process.join()


def _switch(pipe: Connection, hosts: int, usual: Link, named: Named, places: Sequence[int], slower: float) -> None:
    """Create the hosts, send them to the launcher, and apply link changes until this process is killed."""
    for number in (signal.SIGINT, signal.SIGHUP, signal.SIGTERM):  # a terminal sends these to all its processes
        signal.signal(number, signal.SIG_IGN)
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())  # torch warns that the hosts have no names
    try:
        has_users = namespaces.enter_own_network()
        cables = cabling.Cabling(hosts, usual, named, slower)
        from torch.distributed import TCPStore  # type: ignore[attr-defined]

        store = TCPStore(cabling.SWITCH, PORT, is_master=True, wait_for_workers=False, timeout=timedelta(days=365))
    except Exception as error:
        pipe.send(f"{type(error).__name__}: {error}")
        return
    die_with_parent()
    pipe.send(Hosts(os.getpid(), [cables.networks[host] for host in places], has_users))
    pipe.close()
    for time_s in cabling.changes(named):
        store.wait([DUE.format(time_s)])
        cables.change(time_s)
    signal.pause()
