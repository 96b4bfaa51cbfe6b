"""On which port a worker listens, and which addresses it tells the others."""

import contextlib
import ipaddress
import os
import platform
from typing import NamedTuple

from distsgd.core.files import Row
from distsgd.core.meeting.client import Client
from distsgd.core.meeting.store import Store
from distsgd.core.network.sockets import Address, parse_address
from distsgd.core.real import interfaces
from distsgd.errors import require

PORT, ADDRESS = "DISTSGD_PORT", "DISTSGD_ADDRESS"
MOST_HOSTS = 5


class Endpoint(NamedTuple):
    listens: Address  # "" is every address, and 0 any free port
    hosts: list[str]  # the likeliest first
    forwarded_port: int | None = None

    def announced(self, port: int) -> Row:
        return {"host": self.hosts[0], "other_hosts": self.hosts[1:], "port": self.forwarded_port or port}


def endpoint(host: str | None, store: Store) -> Endpoint:
    """`host` is the address to listen on, if one was chosen. The processes of a machine take consecutive ports."""
    port, given = os.environ.get(PORT, "").strip(), os.environ.get(ADDRESS, "").strip()
    offset = int(os.environ.get("LOCAL_RANK") or 0)
    require(not port or (port.isdecimal() and 0 < int(port) < 65536 - offset), PORT, port, "must be from 1 to 65535")
    if host is None and not (port or given) and isinstance(store, Client) and store.address.is_loopback:
        host = "127.0.0.1"  # all workers are on this machine, or come through a tunnel
    listens = Address(host or "", int(port) + offset if port else 0)
    if not given:
        return Endpoint(listens, [host] if host else _own_hosts(store))
    has_port = given.count(":") == 1 or "]:" in given
    outside = parse_address(given if has_port else f"{given}:1")
    require(outside and "/" not in given, ADDRESS, given, "must be HOST or HOST:PORT, as the other machines dial it")
    require(port or not has_port, ADDRESS, given, "names a port", f"set {PORT} to the port that it is forwarded to")
    assert outside is not None
    return Endpoint(listens, [outside.host], outside.port + offset if has_port else None)


def _own_hosts(store: Store) -> list[str]:
    """A machine's name may mean nothing to the others, so its addresses follow."""
    hosts = [platform.node()]
    with contextlib.suppress(OSError):
        own = map(ipaddress.ip_address, interfaces.addresses())
        hosts += [str(each) for each in own if not (each.is_loopback or each.is_link_local)]
        if isinstance(store, Client) and not store.address.is_loopback:
            hosts.insert(0, store.address.host if store.is_here else interfaces.route(*store.address)[0])
    return [*dict.fromkeys(hosts)][:MOST_HOSTS]
