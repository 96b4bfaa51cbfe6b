"""A server at an address as a meeting place. One of its clients may run that server itself."""

import contextlib
import errno
import logging
import socket
import threading
from collections.abc import Callable
from typing import Any

from distsgd.core.meeting.server import Server
from distsgd.core.meeting.store import MOST_BYTES
from distsgd.core.network import streams
from distsgd.core.network.sockets import Address, connect
from distsgd.core.network.streams import BLOCK, ProtocolError, Stream
from distsgd.core.network.tls import SecretError, Security

ANSWER_S = 10.0  # for each block of a request or an answer
LINGER_S = 15.0
log = logging.getLogger("distsgd")


class Client:
    """A `Store`. Its keys lie in the server's `folder`, so that several trainings can share a server."""

    poll_s, relays = 0.0, True

    def __init__(self, address: Address, folder: str = "") -> None:
        self.address = address
        self.is_here = False  # the server runs on this machine, maybe in another process
        self.server: Server | None = None
        self.is_in_doubt = False  # it runs a server, but the address may be that of another machine
        self._folder, self._security = folder, Security()
        self._idle: list[Stream] = []
        self._is_closed = threading.Event()

    def __str__(self) -> str:
        return f"tcp://{self.address}/{self._folder}".rstrip("/")

    def host(self) -> None:
        """Run the server in this process, unless one answers. It lives until `close`."""
        try:
            self.identity()
            return
        except SecretError, ProtocolError:
            raise
        except OSError:
            pass
        host, port = self.address
        is_local = self.address.is_loopback  # any other address may be that of a router which forwards the port
        try:
            self.server = Server(Address(host if is_local else "", port))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            raise OSError(f"another process has port {port}, maybe torchrun; choose another port") from None
        self.is_here = True
        if not is_local:
            self.is_in_doubt = True
            streams.in_background(self._give_way, self.server)
        log.warning("distsgd: this process runs the meeting place %s, and listens on port %d", self, port)

    def get(self, key: str) -> bytes | None:
        is_found, value = self._call("get", key)
        return value if is_found else None

    def put(self, key: str, value: bytes) -> None:
        self._call("put", key, value)

    def create(self, key: str, value: bytes) -> bool:
        return bool(self._call("create", key, value)[0])

    def delete(self, key: str) -> None:
        self._call("delete", key)

    def names(self, folder: str) -> list[str]:
        return [*self._call("names", folder)[0]]

    def relay(self, own: str, other: str, is_wanted: Callable[[], bool]) -> Stream | None:
        with contextlib.ExitStack() as unless_paired:
            connection, stream = self._dial()
            unless_paired.enter_context(connection)
            while is_wanted():
                if _ask(stream, "relay", f"{own} {other}")[1]:
                    connection.sendall(b".")
                    unless_paired.pop_all()
                    return connection
        return None

    def close(self) -> None:
        self._hang_up()
        if self.server is not None:
            self.server.close()

    def linger(self, folder: str) -> None:
        """If this process runs the server, wait until the others are done with a folder. Call `close` next."""
        self._hang_up()
        if self.server is not None:
            self.server.linger(self._key(folder), LINGER_S)

    def _hang_up(self) -> None:
        self._is_closed.set()
        self._close_idle()

    def _close_idle(self) -> None:
        with contextlib.suppress(IndexError):
            while True:
                self._idle.pop().close()

    def _key(self, key: str) -> str:
        return f"{self._folder}/{key}" if self._folder else key

    def _call(self, operation: str, key: str, value: bytes = b"") -> tuple[Any, bytes]:
        request = operation, self._key(key), value
        try:
            error, result, value = self._on(self._idle.pop(), request)
        except IndexError, ConnectionError:  # the server may have restarted. Each operation can be repeated
            error, result, value = self._on(self._dial()[1], request)
        if error:
            raise OSError(f"on the server: {error}")
        return result, value

    def _on(self, stream: Stream, request: tuple[str, str, bytes]) -> tuple[str | None, Any, bytes]:
        try:
            answer = _ask(stream, *request)
        except BaseException:
            stream.close()
            self._close_idle()
            raise
        self._idle.append(stream)
        if self._is_closed.is_set():
            self._close_idle()
        return answer

    def _dial(self) -> tuple[socket.socket, Stream]:
        if self.is_here and not self.address.is_loopback:
            with contextlib.suppress(OSError):  # the server has given way, or this machine has only IPv6
                return self._connect(Address("127.0.0.1", self.address.port))
        return self._connect(self.address)

    def _connect(self, address: Address) -> tuple[socket.socket, Stream]:
        connection = connect(address, ANSWER_S / 2)
        try:
            connection.settimeout(ANSWER_S)
            return connection, self._security.open(connection, is_server=False)
        except BaseException:
            connection.close()
            raise

    def identity(self) -> str:
        """Return that of the server which answers at the address."""
        connection, stream = self._connect(self.address)
        with connection:
            return str(_ask(stream, "identity", "")[1])

    def _give_way(self, server: Server) -> None:
        """The address may belong to another machine, whose server was only away or late."""
        while not self._is_closed.wait(2):
            with contextlib.suppress(OSError):
                if self.identity() != server.identity:
                    log.warning("distsgd: a server answers at %s now, so this process stops listening", self.address)
                    self.server, self.is_here = None, False
                    server.close()
                self.is_in_doubt = False
                return


def _ask(stream: Stream, operation: str, key: str, value: bytes = b"") -> tuple[str | None, Any, bytes]:
    request = memoryview(streams.framed_json([operation, key]) + streams.framed(value))
    for start in range(0, len(request), BLOCK):
        stream.sendall(request[start : start + BLOCK])
    match streams.read_json(stream):
        case [error, result]:
            return error, result, streams.read_frame(stream, MOST_BYTES)
    raise ProtocolError("the answer is not that of a meeting place")
