"""Chooses the network interface for our gloo groups where gloo's own choice cannot work.

gloo listens on the address of the host's name. On Debian and Ubuntu that is 127.0.1.1, which no other machine can
reach. NCCL does not have this problem, so a script that works may never have set GLOO_SOCKET_IFNAME.
"""

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import torch.distributed as dist
from torch.distributed import PrefixStore, TCPStore  # type: ignore[attr-defined]

from distsgd.core.real import interfaces
from distsgd.core.real.interfaces import interface
from distsgd.core.real.store import default_store

VARIABLE = "GLOO_SOCKET_IFNAME"


def reachable_interface() -> str | None:
    """Return the interface that leads to the group's store, or None to let gloo choose. All ranks must call this."""
    store: Any = default_store()
    while isinstance(store, PrefixStore):
        store = store.underlying_store
    if not isinstance(store, TCPStore):
        return None
    found = interface(PrefixStore("distsgd", default_store()), dist.get_rank(), dist.get_world_size(), store.host)
    return None if VARIABLE in os.environ or found == interfaces.LOOPBACK or _has_reachable_name() else found


def _has_reachable_name() -> bool:
    try:
        address = socket.getaddrinfo(socket.gethostname(), None)[0][4][0]
    except OSError:
        return False
    return not interfaces.is_loopback(str(address))


@contextmanager
def using_interface(name: str | None) -> Iterator[None]:
    """Make new gloo groups use this interface, and leave the script's environment as it was."""
    if name is not None:
        os.environ[VARIABLE] = name
    try:
        yield
    finally:
        if name is not None:
            del os.environ[VARIABLE]
