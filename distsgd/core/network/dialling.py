"""Gives each pair of workers one link, whichever of them can dial the other. If neither can, they use a relay.

Both dial all addresses of the other. The one with the smaller name chooses the first link that is complete.
A connection begins with the name of the receiver, which only those know who can read the meeting place.
"""

import contextlib
import socket
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial

from distsgd.core.network.sockets import HANDSHAKE_S, RETRY_S, Address, Listener, connect
from distsgd.core.network.streams import (
    ProtocolError,
    Stream,
    Striped,
    framed_json,
    in_background,
    read,
    read_json,
    reason,
)
from distsgd.core.network.tls import SecretError, Security

Relay = Callable[[str, str, Callable[[], bool]], Stream | None]  # see `Store.relay`
STREAM_S, MOST_STREAMS = 0.008, 16  # a link gets one stream for each so many seconds of its round trip
RELAYED_STREAMS = 32  # for all links of a worker together, because each takes one of the server's open files
DIRECT_STREAMS = 512  # the same for its own open files, of which it may have only 1,024
PINGS = 6
HEAD_START_S = 0.25  # of each address before the next
LONGEST_RETRY_S = 2.0
MOST_HELLO_BYTES = 512
PROBE_BYTES, PROBE_S = 12_000, 5.0  # more than a jumbo frame, and less than TCP's first window


@dataclass(eq=False)
class Link:
    """The way to one life of another worker."""

    is_wanted: bool = True  # until it is made or given up
    is_relayed: bool = False
    refusal: str = ""  # set if the secrets differ
    errors: dict[Address, str] = field(default_factory=dict)  # why each address has failed


class Dialler:
    """`use` gets the name and the stream of each new link, in a thread of its own. The stream is closed afterwards."""

    def __init__(
        self, name: str, address: Address, relay: Relay | None, use: Callable[[str, Stream], None], others: int = 1
    ) -> None:
        self._most_relayed = max(1, min(MOST_STREAMS, RELAYED_STREAMS // max(1, others)))
        self._most_direct = max(1, min(MOST_STREAMS, DIRECT_STREAMS // max(1, others)))
        self.name, self._relay, self._use, self._security = name, relay, use, Security()
        self._links: dict[str, Link] = {}
        self._arrived: dict[tuple[str, int], Stream] = {}  # the further streams of links that others are dialling
        self._changed, self._is_closed = threading.Condition(), False
        self._listener = Listener(address, self._accept)
        self.port, self.start = self._listener.port, self._listener.start

    def link(self, name: str) -> Link:
        return self._links.setdefault(name, Link())

    def dial(self, name: str, addresses: Sequence[Address]) -> None:
        for place, address in enumerate(addresses):
            in_background(self._keep_dialling, name, address, place * HEAD_START_S)
        if self._relay is not None:
            in_background(self._fall_back, name, len({*addresses}))

    def close(self) -> None:
        self._is_closed = True
        self._listener.close()

    def _wants(self, name: str) -> bool:
        return self.link(name).is_wanted and not self._is_closed

    def _attempts(self, name: str) -> Iterator[None]:
        pause_s = RETRY_S
        while self._wants(name):
            yield
            time.sleep(pause_s)
            pause_s = min(LONGEST_RETRY_S, 1.5 * pause_s)

    def _keep_dialling(self, name: str, address: Address, delay_s: float) -> None:
        time.sleep(delay_s)
        for _ in self._attempts(name):
            try:
                self._call(name, lambda _: connect(address), is_relayed=False)
            except (OSError, UnicodeError) as error:
                if isinstance(error, SecretError):
                    self.link(name).refusal = reason(error)
                self.link(name).errors[address] = reason(error)

    def _fall_back(self, name: str, addresses: int) -> None:
        """A relay only forms when both sides ask for it, so after all their addresses have failed."""
        while self._wants(name) and len(self.link(name).errors) < addresses:
            time.sleep(RETRY_S / 4)
        relayed = partial(self._relayed, name)
        for _ in self._attempts(name):
            try:
                if self.name < name:
                    self._call(name, relayed, is_relayed=True)
                else:
                    self._answer(relayed(0), relayed)
            except SecretError as error:
                self.link(name).refusal = reason(error)
            except OSError:
                pass

    def _relayed(self, name: str, index: int) -> Stream:
        assert self._relay is not None
        deadline_s = time.monotonic() + (HANDSHAKE_S if index else float("inf"))
        ends = f"{self.name}-{index}", f"{name}-{index}"
        stream = self._relay(*ends, lambda: self._wants(name) and time.monotonic() < deadline_s)
        if stream is None:
            raise TimeoutError
        stream.settimeout(HANDSHAKE_S)
        return stream

    def _call(self, name: str, opened: Callable[[int], Stream], *, is_relayed: bool) -> None:
        """Open all streams of a link. The first tells how many it needs."""
        label = uuid.uuid4().hex
        with contextlib.ExitStack() as stack:

            def greeted(index: int) -> tuple[Stream, float]:
                plain = stack.enter_context(contextlib.closing(opened(index)))
                stream, sent_s = self._security.open(plain, is_server=False), time.monotonic()
                stream.sendall(framed_json([name, self.name, label, index]))
                read(stream, 1)
                if index or not isinstance(plain, socket.socket):
                    return stream, 0.0
                return stream, _shortest_trip_s(stream, time.monotonic() - sent_s)

            first, trip_s = greeted(0)
            count = min(1 + int(trip_s / STREAM_S), self._most_relayed if is_relayed else self._most_direct)
            first.sendall(bytes([count]))
            with ThreadPoolExecutor(count) as pool:
                further = [stream for stream, _ in pool.map(greeted, range(1, count))]
            self._settle(name, [first, *further], is_relayed)

    def _accept(self, connection: Stream) -> None:
        with contextlib.suppress(OSError):
            self._answer(connection, None)

    def _accept_relayed(self, relayed: Callable[[int], Stream], index: int) -> None:
        with contextlib.suppress(OSError):
            self._answer(relayed(index), relayed)

    def _answer(self, plain: Stream, relayed: Callable[[int], Stream] | None) -> None:
        with contextlib.ExitStack() as stack:
            stream = self._security.open(stack.enter_context(contextlib.closing(plain)), is_server=True)
            match read_json(stream, MOST_HELLO_BYTES):
                case [self.name, str(name), str(label), int(index)]:
                    self._listener.trust(plain)
                    stream.sendall(b".")
                case _:
                    raise ProtocolError("it is meant for an earlier worker with this port")
            if index:
                if self._pass_on((label, index), stream):
                    stack.pop_all()
                return
            while not (count := read(stream, 1)[0]):
                stream.sendall(b".")
            indices = range(1, min(count, MOST_STREAMS))
            for each in indices if relayed else ():
                in_background(self._accept_relayed, relayed, each)
            further = [stack.enter_context(contextlib.closing(self._take((label, each)))) for each in indices]
            self._settle(name, [stream, *further], relayed is not None)

    def _pass_on(self, key: tuple[str, int], stream: Stream) -> bool:
        """Return whether the thread of the link's first stream has taken this one."""
        with self._changed:
            self._arrived[key] = stream
            self._changed.notify_all()
            self._changed.wait_for(lambda: key not in self._arrived, HANDSHAKE_S)
            return self._arrived.pop(key, None) is None

    def _take(self, key: tuple[str, int]) -> Stream:
        with self._changed:
            if not self._changed.wait_for(lambda: key in self._arrived, HANDSHAKE_S):
                raise TimeoutError
            self._changed.notify_all()
            return self._arrived.pop(key)

    def _settle(self, name: str, streams: Sequence[Stream], is_relayed: bool) -> None:
        stream, link = streams[0] if len(streams) == 1 else Striped(streams), self.link(name)
        if not is_relayed:
            _try_large_packets(streams[0], begins=self.name < name)
        if self.name > name:
            read(stream, 1)
        with self._changed:
            if not self._wants(name):
                return
            link.is_wanted, link.is_relayed = False, is_relayed
        if self.name < name:
            with contextlib.suppress(OSError):  # `use` finds it broken
                stream.sendall(b".")
        stream.settimeout(None)
        self._use(name, stream)


def _shortest_trip_s(stream: Stream, trip_s: float) -> float:
    """A busy CPU makes some round trips long, and a long link all of them."""
    for _ in range(PINGS):
        if trip_s < STREAM_S:
            break
        sent_s = time.monotonic()
        stream.sendall(bytes(1))
        read(stream, 1)
        trip_s = min(trip_s, time.monotonic() - sent_s)
    return trip_s


def _try_large_packets(stream: Stream, *, begins: bool) -> None:
    """Send a large message there and back. A link with a wrong MTU connects, but loses large packets."""
    stream.settimeout(PROBE_S)
    try:
        stream.sendall(bytes(PROBE_BYTES) if begins else read(stream, PROBE_BYTES))
        if begins:
            read(stream, PROBE_BYTES)
    except TimeoutError:
        raise TimeoutError("it connects, but large packets get lost; check the MTU") from None
    stream.settimeout(HANDSHAKE_S)
