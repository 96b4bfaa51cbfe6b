"""What sockets, TLS and relays have in common."""

import contextlib
import json
import socket
import threading
from collections.abc import Callable, Sequence
from typing import Any, Protocol

BLOCK = 1 << 18  # bytes that are sent at once. A timeout applies to each block
MOST_JSON_BYTES = 1 << 22


class Stream(Protocol):
    """A socket is one. One thread may send while another receives, and `shutdown` wakes both."""

    def sendall(self, data: Any, /) -> None: ...
    def recv_into(self, buffer: Any, /) -> int: ...
    def settimeout(self, seconds: float | None, /) -> None: ...
    def shutdown(self, how: int, /) -> None: ...
    def close(self) -> None: ...


class ProtocolError(ConnectionError):
    """The other side has sent something that no distsgd of this version would."""


class Striped:
    """Several streams as one, so that one TCP window does not limit a long link. Blocks go to them in turn."""

    def __init__(self, streams: Sequence[Stream]) -> None:
        self.streams, self._sent, self._received = streams, 0, 0

    def sendall(self, data: Any) -> None:
        rest = memoryview(data)
        while len(rest):
            stream, block = self._next(self._sent, rest)
            stream.sendall(block)
            rest, self._sent = rest[len(block) :], self._sent + len(block)

    def recv_into(self, buffer: Any) -> int:
        stream, block = self._next(self._received, memoryview(buffer))
        count = stream.recv_into(block)
        self._received += count
        return count

    def settimeout(self, seconds: float | None) -> None:
        for stream in self.streams:
            stream.settimeout(seconds)

    def shutdown(self, how: int) -> None:
        for stream in self.streams:
            interrupt(stream)

    def close(self) -> None:
        for stream in self.streams:
            stream.close()

    def _next(self, position: int, rest: memoryview) -> tuple[Stream, memoryview]:
        return self.streams[position // BLOCK % len(self.streams)], rest[: BLOCK - position % BLOCK]


def interrupt(stream: Stream) -> None:
    """End the calls in which other threads wait."""
    with contextlib.suppress(OSError):
        stream.shutdown(socket.SHUT_RDWR)


def fill(stream: Stream, buffer: Any) -> None:
    rest = memoryview(buffer)
    while len(rest):
        if not (count := stream.recv_into(rest)):
            raise ConnectionResetError("the other side has closed the connection")
        rest = rest[count:]


def read(stream: Stream, length: int) -> bytes:
    fill(stream, buffer := bytearray(length))
    return bytes(buffer)


def framed(data: bytes) -> bytes:
    return len(data).to_bytes(4, "big") + data


def read_frame(stream: Stream, most_bytes: int) -> bytes:
    length = int.from_bytes(read(stream, 4), "big")
    if length > most_bytes:
        raise ProtocolError(f"a message has {length} bytes, and the limit is {most_bytes}")
    return read(stream, length)


def framed_json(value: Any) -> bytes:
    return framed(json.dumps(value).encode())


def read_json(stream: Stream, most_bytes: int = MOST_JSON_BYTES) -> Any:
    try:
        return json.loads(read_frame(stream, most_bytes))
    except (ValueError, RecursionError) as error:
        raise ProtocolError("a message is not valid JSON") from error


def reason(error: BaseException) -> str:
    """Describe an error for use inside a sentence."""
    return str(getattr(error, "strerror", None) or error) or type(error).__name__


def in_background(function: Callable[..., object], *arguments: Any, name: str = "links") -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments, name=name, daemon=True)
    thread.start()
    return thread
