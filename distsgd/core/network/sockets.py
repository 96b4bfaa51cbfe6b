"""Dial and listen on TCP."""

import contextlib
import ipaddress
import os
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import NamedTuple
from weakref import WeakSet

from distsgd.core.network.streams import Stream, in_background, interrupt

CONNECT_S, HANDSHAKE_S, RETRY_S = 2.0, 20.0, 0.2
MOST_STRANGERS = 128  # connections that have not proved yet that they belong
_OPEN = WeakSet[socket.socket]()


def _close_in_child() -> None:
    """A forked child may outlive this process. With its sockets, it would keep the port, and hide that death."""
    for each in [*_OPEN]:
        with contextlib.suppress(OSError):
            each.close()


os.register_at_fork(after_in_child=_close_in_child)


class Address(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        """A machine's own name does not count, although Debian resolves it to 127.0.1.1."""
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return self.host == "localhost"


def parse_address(text: str) -> Address | None:
    """Read HOST:PORT. An IPv6 address may stand in brackets."""
    host, _, port = text.strip().rpartition(":")
    try:
        host.encode("idna")
    except UnicodeError:
        return None
    return Address(host.strip("[]"), int(port)) if host and port.isdecimal() and 0 < int(port) < 1 << 16 else None


def connect(address: Address, timeout_s: float = CONNECT_S) -> socket.socket:
    connection = socket.create_connection(address, timeout_s)
    try:
        if connection.getsockname() == connection.getpeername():  # Linux may give it the very port that it dials
            raise ConnectionRefusedError("Connection refused")
        _prepare(connection)
    except OSError:
        connection.close()
        raise
    return connection


def _prepare(connection: socket.socket) -> None:
    _OPEN.add(connection)
    connection.settimeout(HANDSHAKE_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if idle := getattr(socket, "TCP_KEEPIDLE", None) or getattr(socket, "TCP_KEEPALIVE", None):  # Linux, macOS
        connection.setsockopt(socket.IPPROTO_TCP, idle, 30)  # a NAT forgets a connection that is idle for minutes


class Listener:
    """Calls `serve` in a new thread for each connection. The host "" means all addresses.

    A connection is a stranger until it is passed to `trust`. If there are too many, the oldest is closed.
    """

    def __init__(self, address: Address, serve: Callable[[socket.socket], None]) -> None:
        has_both = not address.host and socket.has_dualstack_ipv6()
        family = socket.AF_INET6 if has_both or ":" in address.host else socket.AF_INET
        self._socket = socket.create_server(address, family=family, backlog=1024, dualstack_ipv6=has_both)
        _OPEN.add(self._socket)
        self._socket.settimeout(RETRY_S)  # on macOS, `shutdown` neither wakes `accept` nor frees the port
        self.port: int = self._socket.getsockname()[1]
        self._serve, self._strangers, self._is_closed = serve, deque[Stream](), False
        self._thread = threading.Thread(target=self._accept, name="links", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def trust(self, connection: Stream) -> None:
        with contextlib.suppress(ValueError):
            self._strangers.remove(connection)

    def close(self) -> None:
        """The port is free when this returns."""
        self._is_closed = True
        interrupt(self._socket)
        if not self._thread.is_alive():
            self._socket.close()
        elif self._thread is not threading.current_thread():  # the garbage collector may call this in any thread
            self._thread.join(CONNECT_S)

    def _accept(self) -> None:
        with self._socket:
            while not self._is_closed:
                try:
                    connection = self._socket.accept()[0]
                except TimeoutError:
                    continue
                except OSError:  # such as too many open files
                    time.sleep(0 if self._is_closed else RETRY_S)
                    continue
                self._strangers.append(connection)
                self._turn_away(MOST_STRANGERS)
                with contextlib.suppress(OSError):
                    _prepare(connection)
                in_background(self._serve, connection)
        self._turn_away(0)

    def _turn_away(self, kept: int) -> None:
        with contextlib.suppress(IndexError):
            while len(self._strangers) > kept:
                interrupt(self._strangers.popleft())
