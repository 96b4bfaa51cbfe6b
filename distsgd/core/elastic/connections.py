"""Messages between workers that may die. Unlike with gloo, a wait can be given up at any time.

A message is a JSON header and the bytes of its tensors.
"""

import contextlib
import queue
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import torch
from torch import Tensor

from distsgd.core.environment import env
from distsgd.core.network.dialling import Dialler, Link, Relay
from distsgd.core.network.sockets import Address
from distsgd.core.network.streams import ProtocolError, Stream, framed_json, interrupt, read_json
from distsgd.core.resources import installed_memory

Key = tuple[Any, ...]  # identifies a message; it holds only text and numbers
Padding = Callable[[list[Tensor]], list[Tensor]]  # returns the zeros that give a message its modelled size
SMALL = 1 << 16  # a shorter message is sent in one piece
MEMORY_BYTES = installed_memory()
MOST_BYTES = MEMORY_BYTES // 2  # of one message
DTYPES = {name: each for name, each in vars(torch).items() if isinstance(each, torch.dtype) and name[0] != "q"}


@dataclass(eq=False)
class Peer:
    """One life of another worker."""

    name: str
    inbox: dict[Key, list[Any]] = field(default_factory=dict)
    outbox: "queue.SimpleQueue[list[Any] | None]" = field(default_factory=lambda: env.queue())
    status: dict[str, Any] = field(default_factory=dict)  # from its last heartbeat
    heard_s: float = field(default_factory=lambda: env.now())
    excuses: int = field(default=0, kw_only=True)  # outages of its relay since its last message
    is_dialled: bool = False
    is_lost: bool = False  # its connection has broken
    sockets: list[Stream] = field(default_factory=list)
    link: Link = field(default_factory=Link, kw_only=True)


class Connections:
    """Connects one life of this worker to the others. `received` is called for each message, holding `changed`."""

    def __init__(
        self,
        name: str,
        host: str,
        received: Callable[[Peer, Key, list[Any]], None],
        lost: Callable[[], None],
        port: int = 0,
        relay: Relay | None = None,
        others: int = 1,
    ) -> None:
        self.name, self._received, self._lost = name, received, lost
        self.peers: dict[str, Peer] = {}
        self.changed = env.condition()
        self._dialler, self._is_closed = Dialler(name, Address(host, port), relay, self._talk, others), False
        self.port = self._dialler.port
        self._dialler.start()

    def peer(self, name: str) -> Peer:
        return self.peers.get(name) or self.peers.setdefault(name, Peer(name, link=self._dialler.link(name)))

    def dial(self, name: str, host: str, port: int, other_hosts: Sequence[str] = ()) -> None:
        """Start connecting to a worker, unless that has begun."""
        if not (peer := self.peer(name)).is_dialled:
            peer.is_dialled = True
            self._dialler.dial(name, [Address(each, port) for each in (host, *other_hosts)])

    def send(self, name: str, key: Key, parts: Sequence[Any] = ()) -> None:
        """Queue a message of flat CPU tensors and JSON values. The tensors must not change afterwards."""
        if not (peer := self.peer(name)).is_lost:
            peer.outbox.put(_encoded(key, parts))

    def drop(self, peer: Peer) -> None:
        """Close the connection to a worker. Its messages that have arrived stay readable."""
        peer.is_lost, peer.link.is_wanted = True, False
        with contextlib.suppress(queue.Empty):
            while True:  # frees what was never sent
                peer.outbox.get_nowait()
        peer.outbox.put(None)
        for each in [*peer.sockets]:
            interrupt(each)

    def close(self) -> None:
        self._is_closed = True
        self._dialler.close()
        for peer in [*self.peers.values()]:
            self.drop(peer)

    def _talk(self, name: str, stream: Stream) -> None:
        (peer := self.peer(name)).sockets.append(stream)
        sender = env.spawn(self._send_all, peer, stream)
        try:
            with contextlib.suppress(OSError):
                while not (peer.is_lost or self._is_closed):
                    key, parts = _read(stream, peer)
                    with self.changed:
                        self._received(peer, key, parts)
                        del parts  # or they would live until the next message is complete
        finally:
            self.drop(peer)
            self._lost()
            sender.join()
            peer.sockets.clear()

    def _send_all(self, peer: Peer, stream: Stream) -> None:
        with contextlib.suppress(OSError):
            while not peer.is_lost and (buffers := peer.outbox.get()) is not None:
                while buffers:  # each is freed once it is sent
                    stream.sendall(buffers.pop(0))
        interrupt(stream)


def _encoded(key: Key, parts: Sequence[Any]) -> list[Any]:
    layout = [[str(x.dtype)[len("torch.") :], len(x)] if isinstance(x, Tensor) else [None, x] for x in parts]
    tensors = [x.view(torch.uint8).numpy() for x in parts if isinstance(x, Tensor) and len(x)]
    buffers: list[Any] = [framed_json([key, layout]), *tensors]
    return [b"".join(buffers)] if sum(map(len, buffers)) < SMALL else buffers


def _read(stream: Stream, peer: Peer) -> tuple[Key, list[Any]]:
    key, parts = _allocated(read_json(stream))
    peer.heard_s = env.now()
    for x in parts:
        rest = x.view(torch.uint8).numpy().data if isinstance(x, Tensor) and len(x) else b""
        while len(rest):  # any byte counts as a sign of life, because heartbeats wait behind a large message
            if not (count := stream.recv_into(rest)):
                raise ConnectionResetError
            rest, peer.heard_s = rest[count:], env.now()
    return key, parts


def _allocated(header: Any) -> tuple[Key, list[Any]]:
    try:
        key, layout = header
        if sum(abs(each) * DTYPES[dtype].itemsize for dtype, each in layout if dtype) > MOST_BYTES:
            raise ProtocolError("a message is larger than half of this machine's memory")
        return tuple(key), [
            torch.empty(each, dtype=DTYPES[dtype], device="cpu") if dtype else each for dtype, each in layout
        ]
    except (TypeError, ValueError, KeyError, RuntimeError) as error:
        raise ProtocolError("a message has no valid header") from error
