"""Chooses the address and the port at which other machines may reach this one. It sends nothing."""

import contextlib
import ipaddress
import platform
import random
import socket
from pathlib import Path

import psutil

from distsgd.core.network.sockets import Address, Listener
from distsgd.errors import ConfigError

PORTS = range(29501, 30000)  # above torchrun's, and below those that the system gives to outgoing connections
ROUTES = Path("/proc/net/route")
INNER_NETWORKS = "docker", "br-", "veth", "virbr", "cni", "podman", "lxc", "lxd", "vmnet", "vboxnet"
LOOPBACK = "127.0.0.1"
WSL = "WSL 2"
CONTAINER = "a container"
CONTAINER_MARKS = Path("/.dockerenv"), Path("/run/.containerenv")  # of Docker and Podman
INTERFACES = Path("/sys/class/net")
NAT_OF_WSL = ipaddress.ip_network("172.16.0.0/12")


def own_hosts() -> list[str]:
    """Return this machine's addresses, the most promising first. Without a network, that is only loopback."""
    default = _default_interface()
    down = {name for name, each in psutil.net_if_stats().items() if not each.isup}
    order = {}
    for name, addresses in psutil.net_if_addrs().items():
        if name in down or (name != default and name.startswith(INNER_NETWORKS)):
            continue
        for each in (each for each in addresses if each.family in (socket.AF_INET, socket.AF_INET6)):
            host = ipaddress.ip_address(each.address)
            if not (host.is_loopback or host.is_link_local):
                order[str(host)] = host.version, name != default, not host.is_global
    return sorted(order, key=lambda host: order[host]) or [LOOPBACK]


def enclosure(host: str) -> str | None:
    """Return what hides one of this machine's addresses even from the computers next to it."""
    address = ipaddress.ip_address(host)
    if address.is_global:
        return None
    if any(each.exists() for each in CONTAINER_MARKS) and _is_virtual(_default_interface()):
        return CONTAINER
    return WSL if "wsl2" in platform.release().lower() and address in NAT_OF_WSL else None


def _is_virtual(interface: str | None) -> bool:
    """With the host's own network, a container's interface belongs to a device, or joins several."""
    folder = INTERFACES / (interface or "none")
    return folder.exists() and not ((folder / "device").exists() or any(folder.glob("lower_*")))


def _default_interface() -> str | None:
    """Return the interface of the cheapest default route. Only Linux tells it."""
    with contextlib.suppress(OSError, ValueError):
        rows = [line.split() for line in ROUTES.read_text().splitlines()[1:]]
        return min((int(metric), name) for name, _, _, _, _, _, metric, mask, *_ in rows if not int(mask, 16))[1]
    return None


def free_address(before: Address | None = None) -> Address:
    """Return where a server can listen. Keep the host and the port from `before`, each if possible."""
    hosts = own_hosts()
    host = before.host if before and before.host in hosts else hosts[0]
    ports = random.sample(PORTS, len(PORTS))  # so that other runs rarely take the port of a stopped one
    for port in [before.port, *ports] if before else ports:
        address = Address(host, port)
        with contextlib.suppress(OSError):
            Listener(address if address.is_loopback else Address("", port), socket.socket.close).close()
            return address
    problem = f"is needed, because no port from {PORTS[0]} to {PORTS[-1]} is free"
    raise ConfigError("PLACE", ..., problem, "name one, as in tcp://HOST:PORT/NAME")
