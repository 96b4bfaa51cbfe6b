"""The server behind tcp://HOST:PORT. It offers a folder as a `Store`, and relays between workers that cannot connect.

A request is the JSON [operation, key] and a value. An answer is the JSON [error, result] and a value.
"""

import contextlib
import logging
import math
import re
import socket
import tempfile
import threading
import time
import uuid
from pathlib import Path
from typing import Any

from distsgd.core.meeting.folder import Folder
from distsgd.core.meeting.store import MOST_BYTES
from distsgd.core.network import streams
from distsgd.core.network.sockets import Address, Listener
from distsgd.core.network.streams import BLOCK, ProtocolError, Stream, interrupt
from distsgd.core.network.tls import SecretError, Security
from distsgd.core.open_files import allow_many

KEY = re.compile(r"([^./\0][^/\0]*(/|\Z))*")  # no name begins with a dot, so a key stays inside the folder
MOST_REQUEST_BYTES = 4096
PART_S = 300.0  # a part of a final model may take so long on a slow link
PAIRING_S = 1.0  # a client then asks again, if it still wants the relay
log = logging.getLogger("distsgd")


class Server:
    """Serves until `close`. Without a `folder`, it forgets everything then."""

    def __init__(self, address: Address, folder: Path | Folder | None = None) -> None:
        allow_many()
        self.identity, self._security = uuid.uuid4().hex, Security()
        self._listener = Listener(address, self._serve)
        self._scratch = contextlib.ExitStack()
        if folder is None:
            scratch = tempfile.TemporaryDirectory(prefix="distsgd-meeting-", ignore_cleanup_errors=True)
            folder = Path(self._scratch.enter_context(scratch))
        self.port = self._listener.port
        self.values = folder if isinstance(folder, Folder) else Folder(folder)
        self._changed = threading.Condition()
        self._clients: dict[socket.socket, tuple[str, float]] = {}  # the key and the time of the last request
        self._unpaired: dict[str, tuple[socket.socket, _Relay]] = {}
        self._refused: set[str] = set()
        self.was_reached = False  # by somebody who has the secret
        self._listener.start()

    def linger(self, folder: str, silence_s: float, most_s: float = math.inf) -> None:
        """Wait until the clients that use a folder have left, or have asked for nothing for so long."""

        def is_busy(key: str, asked_s: float) -> bool:
            return key.startswith(folder) and time.monotonic() - asked_s < (PART_S if ".parts/" in key else silence_s)

        end_s = time.monotonic() + most_s
        with self._changed:
            while any(is_busy(*each) for each in self._clients.values()) and time.monotonic() < end_s:
                self._changed.wait(0.2)

    def close(self) -> None:
        self._listener.close()
        with self._changed:
            for client in self._clients:
                interrupt(client)
        self.values.close()
        self._scratch.close()

    def _serve(self, client: socket.socket) -> None:
        with client:
            with contextlib.suppress(OSError):
                stream = self._admit(client)
                while self._answer(client, stream):
                    pass
            with self._changed:
                self._clients.pop(client, None)
                self._changed.notify_all()

    def _admit(self, client: socket.socket) -> Stream:
        host = client.getpeername()[0].removeprefix("::ffff:")
        try:
            stream = self._security.open(client, is_server=True)
        except SecretError as error:
            if host not in self._refused and len(self._refused) < 100:
                self._refused.add(host)
                log.warning("distsgd: the meeting place has refused %s, because %s", host, error)
            raise
        with self._changed:
            self._clients[client], self.was_reached = ("", 0.0), True
        self._listener.trust(client)
        client.settimeout(None)
        return stream

    def _answer(self, client: socket.socket, stream: Stream) -> bool:
        """Answer one request. Return whether another may follow."""
        match streams.read_json(stream, MOST_REQUEST_BYTES), streams.read_frame(stream, MOST_BYTES):
            case ["relay", str(names)], _:
                relay = self._pair(client, names)
                _reply(stream, None, relay is not None)
                if relay is not None:
                    relay.carry(client)
                return relay is None
            case [str(operation), str(key)], value:
                if operation != "names":
                    self._clients[client] = key, time.monotonic()
                try:
                    answer = None, self._run(operation, key, value)
                except (OSError, ValueError) as error:
                    _reply(stream, streams.reason(error), None)
                else:
                    _reply(stream, *answer)
                return True
        return False

    def _run(self, operation: str, key: str, value: bytes) -> Any:
        if not KEY.fullmatch(key):
            raise ProtocolError(f"{key!r} is not a valid key")
        if operation in ("put", "create") and key:
            return getattr(self.values, operation)(key, value)
        if operation in ("get", "delete", "names"):
            return getattr(self.values, operation)(key)
        if operation == "identity":
            return self.identity
        raise ProtocolError(f"{operation!r} is not an operation")

    def _pair(self, client: socket.socket, names: str) -> "_Relay | None":
        own, _, other = names.partition(" ")
        with self._changed:
            if waiting := self._unpaired.pop(f"{other} {own}", None):
                waiting[1].ends = waiting[0], client
                self._changed.notify_all()
                return waiting[1]
            self._unpaired[names] = client, (relay := _Relay())
            if self._changed.wait_for(lambda: relay.ends, PAIRING_S):
                return relay
            self._unpaired.pop(names, None)
        return None


class _Relay:
    """Copies bytes between two clients. They encrypt for each other, so the server does not."""

    def __init__(self) -> None:
        self.ends: tuple[socket.socket, ...] = ()
        self._both = threading.Barrier(2, timeout=20)

    def carry(self, source: socket.socket) -> None:
        [target] = {*self.ends} - {source}
        buffer = memoryview(bytearray(BLOCK))
        with contextlib.suppress(OSError, threading.BrokenBarrierError):
            streams.read(source, 1)  # it has read the answer, so it will not take the next bytes for the server's
            self._both.wait()
            while count := source.recv_into(buffer):
                target.sendall(buffer[:count])
        self._both.abort()
        interrupt(target)


def _reply(stream: Stream, error: str | None, result: Any) -> None:
    result, value = (True, result) if isinstance(result, bytes) else (result, b"")
    stream.sendall(streams.framed_json([error, result]) + streams.framed(value))
