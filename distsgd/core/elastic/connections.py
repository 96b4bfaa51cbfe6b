"""TCP connections between workers that may die. Unlike with gloo, a wait can be given up at any time.

A message is a JSON header and the bytes of its tensors. A connection begins with the name of the receiver, which only
those know who can read the run's folder.
"""

import contextlib
import json
import queue
import socket
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import torch
from torch import Tensor

Key = tuple[Any, ...]  # identifies a message; it holds only text and numbers
Padding = Callable[[list[Tensor]], list[Tensor]]  # returns the zeros that give a message its modelled size
CONNECT_S, RETRY_S = 2.0, 0.2
SMALL = 1 << 16  # a shorter message is sent in one piece


@dataclass(eq=False)
class Peer:
    """One life of another worker."""

    name: str
    inbox: dict[Key, list[Any]] = field(default_factory=dict)
    outbox: "queue.SimpleQueue[list[Any] | None]" = field(default_factory=queue.SimpleQueue)
    status: dict[str, Any] = field(default_factory=dict)  # from its last heartbeat
    heard_s: float = field(default_factory=time.monotonic)
    is_dialled: bool = False
    is_lost: bool = False  # a connection has broken
    sockets: list[socket.socket] = field(default_factory=list)


class Connections:
    """Connects one life of this worker to the others. `received` is called for each message, holding `changed`."""

    def __init__(
        self, name: str, host: str, received: Callable[[Peer, Key, list[Any]], None], lost: Callable[[], None]
    ) -> None:
        self.name, self._received, self._lost = name, received, lost
        self.peers: dict[str, Peer] = {}
        self.changed = threading.Condition()
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._listener = socket.create_server((host, 0), family=family, backlog=1024)
        self.port: int = self._listener.getsockname()[1]
        _start(self._accept)

    def peer(self, name: str) -> Peer:
        return self.peers.get(name) or self.peers.setdefault(name, Peer(name))

    def dial(self, name: str, host: str, port: int) -> None:
        """Start connecting to a worker, unless that has begun."""
        if not (peer := self.peer(name)).is_dialled:
            peer.is_dialled = True
            _start(self._send_all, peer, (host, port))

    def send(self, name: str, key: Key, parts: Sequence[Any] = ()) -> None:
        """Queue a message of flat CPU tensors and JSON values. The tensors must not change afterwards."""
        if not (peer := self.peer(name)).is_lost:
            peer.outbox.put(_encoded(key, parts))

    def drop(self, peer: Peer) -> None:
        """Close the connections to a worker. Its messages that have arrived stay readable."""
        peer.is_lost = True
        peer.outbox.put(None)
        for each in peer.sockets:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        for peer in [*self.peers.values()]:
            self.drop(peer)

    def _accept(self) -> None:
        with self._listener, contextlib.suppress(OSError):
            while True:
                _start(self._receive_all, self._listener.accept()[0])

    def _send_all(self, peer: Peer, address: tuple[str, int]) -> None:
        while not peer.is_lost:
            try:
                connection = socket.create_connection(address, CONNECT_S)
            except OSError:
                time.sleep(RETRY_S)
                continue
            with connection, contextlib.suppress(OSError):
                peer.sockets.append(connection)
                connection.settimeout(None)
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                buffers: list[Any] | None = [f"{peer.name}{self.name}".encode()]
                while buffers is not None and not peer.is_lost:
                    while buffers:  # each is freed once it is sent
                        connection.sendall(buffers.pop(0))
                    buffers = peer.outbox.get()
            self._break(peer)
        peer.outbox = queue.SimpleQueue()  # frees what was never sent

    def _receive_all(self, connection: socket.socket) -> None:
        peer = Peer("a stranger")
        with connection, contextlib.suppress(OSError):
            connection.settimeout(10 * CONNECT_S)
            names = bytes(_filled(connection, peer, bytearray(2 * len(self.name)))).decode(errors="replace")
            if not names.startswith(self.name):  # the port may have belonged to an earlier worker
                return
            (peer := self.peer(names[len(self.name) :])).sockets.append(connection)
            connection.settimeout(None)
            while not peer.is_lost:
                key, parts = _read(connection, peer)
                with self.changed:
                    self._received(peer, key, parts)
                    del parts  # or they would live until the next message is complete
        if peer.name in self.peers:
            self._break(peer)

    def _break(self, peer: Peer) -> None:
        self.drop(peer)
        self._lost()


def _start(function: Callable[..., None], *arguments: Any) -> None:
    threading.Thread(target=function, args=arguments, name="links", daemon=True).start()


def _encoded(key: Key, parts: Sequence[Any]) -> list[Any]:
    layout = [[str(x.dtype)[len("torch.") :], len(x)] if isinstance(x, Tensor) else [None, x] for x in parts]
    header = json.dumps([key, layout]).encode()
    tensors = [x.view(torch.uint8).numpy() for x in parts if isinstance(x, Tensor) and len(x)]
    buffers: list[Any] = [len(header).to_bytes(4, "big") + header, *tensors]
    return [b"".join(buffers)] if sum(map(len, buffers)) < SMALL else buffers


def _read(connection: socket.socket, peer: Peer) -> tuple[Key, list[Any]]:
    length = int.from_bytes(_filled(connection, peer, bytearray(4)), "big")
    key, layout = json.loads(_filled(connection, peer, bytearray(length)))
    parts = [each if dtype is None else torch.empty(each, dtype=getattr(torch, dtype)) for dtype, each in layout]
    for x in parts:
        if isinstance(x, Tensor) and len(x):
            _filled(connection, peer, x.view(torch.uint8).numpy())
    return tuple(key), parts


def _filled(connection: socket.socket, peer: Peer, buffer: Any) -> Any:
    """Fill the buffer. Any byte counts as a sign of life, because heartbeats wait behind a large message."""
    rest = memoryview(buffer)
    while len(rest):
        if not (count := connection.recv_into(rest)):
            raise ConnectionResetError
        rest, peer.heard_s = rest[count:], time.monotonic()
    return buffer
