"""Finds this machine's network interfaces and routes, without sending anything."""

import contextlib
import ipaddress
import os
import platform
import socket
import sys
import zlib
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import psutil

from distsgd.errors import RunFailedError

LOOPBACK = "lo0" if sys.platform == "darwin" else "lo"


def addresses() -> dict[str, str]:
    """Map each address of this machine to its network interface. IPv4 comes first."""
    found = psutil.net_if_addrs()
    return {
        each.address.partition("%")[0]: name.partition(":")[0]  # fe80::1%eth0 is fe80::1, and eth0:1 is eth0
        for family in (socket.AF_INET, socket.AF_INET6)
        for name, own in found.items()
        for each in own
        if each.family == family
    }


def route(host: str, port: int = 1) -> tuple[str, str]:
    """Return the local address that reaches a host, and the host's address. Raise OSError if there is no route."""
    unreachable: OSError | None = None
    for family, kind, _, _, remote in socket.getaddrinfo(host.strip("[]"), port, type=socket.SOCK_DGRAM):
        with socket.socket(family, kind) as probe:
            try:
                probe.connect(remote)  # a datagram socket only looks up the route
            except OSError as error:
                unreachable = error
                continue
            return probe.getsockname()[0].partition("%")[0], str(remote[0]).partition("%")[0]  # without IPv6's %eth0
    raise unreachable or OSError(f"{host} has no address")


def is_loopback(address: str) -> bool:
    return ipaddress.ip_address(address).is_loopback


def address_of(machine: Sequence[str], hints: Iterable[str]) -> str:
    """Choose among all addresses of a machine the one at which this machine reaches it.

    That is the first to which one of the `hints` resolves, or else the one that is nearest to this machine's.
    """
    own, distances = addresses(), {}
    if {*machine} <= {*own}:
        return "127.0.0.1"
    for address in machine:  # both may have the same one, as on docker0
        remote = ipaddress.ip_address(address)
        if not (address in own or remote.is_loopback or (remote.version == 6 and remote.is_link_local)):
            with contextlib.suppress(OSError):
                local = ipaddress.ip_address(route(address)[0])
                distances[address] = remote.version, (int(local) ^ int(remote)).bit_length()
    for hint in filter(None, hints):
        with contextlib.suppress(OSError, UnicodeError):
            if (found := route(hint)[1]) in distances:
                return found
    if not distances:
        problem = f"{platform.node()} has no route to rank 0 ({', '.join(machine)})"
        raise RunFailedError(f"{problem}; export an address that leads there as MASTER_ADDR in launcher.setup")
    return min(distances, key=lambda address: distances[address])


def interface(store: Any, rank: int, processes: int, host: str | None = None) -> str:
    """Return the network interface that connects this machine to the first machine: `host`, or else MASTER_ADDR.

    The first machine may resolve its own name to 127.0.1.1, as Debian does. It then learns its address from the others.
    """
    mine, first = route(host or os.environ["MASTER_ADDR"])
    store.set(f"the first machine, seen by {rank}", first)
    if is_loopback(mine):
        seen = store.multi_get([f"the first machine, seen by {other}" for other in range(processes)])
        mine = next((each for each in map(bytes.decode, seen) if not is_loopback(each)), mine)
    return addresses().get(mine, LOOPBACK)


def settle_variables(*, several_machines: bool) -> None:
    """Deal with a GLOO_SOCKET_IFNAME or NCCL_SOCKET_IFNAME that names no usable interface.

    On one machine, the variable was meant for another program and is unset. On several machines, the run fails.
    """
    for name, value in unfit().items():
        if value and several_machines:
            usable = ", ".join(sorted({*addresses().values()} - {LOOPBACK}))
            raise RunFailedError(
                f"{name}={value}: {platform.node()} has no such network interface; unset it, or name one of {usable}"
            )
        del os.environ[name]


def unfit() -> dict[str, str]:
    """Return the *_SOCKET_IFNAME variables that name no interface with an address on this machine."""
    usable = {*addresses().values()}
    gloo, nccl = os.environ.get("GLOO_SOCKET_IFNAME"), os.environ.get("NCCL_SOCKET_IFNAME")
    found = {}
    if gloo is not None and not {*gloo.split(",")} <= usable:
        found["GLOO_SOCKET_IFNAME"] = gloo
    if nccl and not nccl.startswith("^"):  # ^docker: all but these; =eth0: this one; eth: a prefix
        wanted = nccl.removeprefix("=").split(",")
        if not any(name == word or (nccl[0] != "=" and name.startswith(word)) for name in usable for word in wanted):
            found["NCCL_SOCKET_IFNAME"] = nccl
    return found


def host_number() -> int:
    """Return a number that the processes of one host share. Emulated hosts differ in their network namespace."""
    name = socket.gethostname()
    with contextlib.suppress(OSError):  # only Linux has namespaces
        name += str(Path("/proc/self/ns/net").readlink())
    return zlib.crc32(name.encode())
