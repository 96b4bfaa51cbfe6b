"""Linux network namespaces. Each one disappears with the last process that uses it."""

import os
from pathlib import Path

from distsgd.runner.machine import libc

USERS, NETWORK = 0x10000000, 0x40000000  # CLONE_NEWUSER and CLONE_NEWNET
OWN_NETWORK = "/proc/self/ns/net"


def enter_own_network() -> bool:
    """Move this single-threaded process into a new network namespace, from which it can create more.

    Without root, that needs a user namespace first. Return whether one was created.
    """
    user, group = os.geteuid(), os.getegid()
    try:
        make(NETWORK)
        return False
    except PermissionError:
        make(USERS)
    Path("/proc/self/setgroups").write_text("deny", encoding="ascii")
    Path("/proc/self/uid_map").write_text(f"{user} {user} 1", encoding="ascii")
    Path("/proc/self/gid_map").write_text(f"{group} {group} 1", encoding="ascii")
    make(NETWORK)
    return True


def make(kind: int) -> None:
    """Move this thread into a new namespace."""
    libc.call("unshare", kind)


def enter(namespace: int | str, kind: int) -> None:
    """Move this thread into the namespace that a file descriptor or a path in /proc refers to."""
    with open(namespace, "rb", buffering=0, closefd=isinstance(namespace, str)) as file:
        libc.call("setns", file.fileno(), kind)
