"""TLS 1.3 between those who know DISTSGD_SECRET.

scrypt turns the secret into a pre-shared key. The server has no certificate and the client trusts none, so only that
key can complete a handshake.
"""

import contextlib
import hashlib
import logging
import os
import ssl
import threading
from functools import cache
from typing import Any

from distsgd.core.network.streams import BLOCK, ProtocolError, Stream, read

VARIABLE = "DISTSGD_SECRET"
NEW_SECRET = "make one with `openssl rand -hex 16`, and export the same on all machines"
SHORT_SECRET = 16  # characters
GREETINGS = {False: b"distsgd2-", True: b"distsgd2+"}  # by whether TLS follows. The number turns other versions away
log = logging.getLogger("distsgd")


class SecretError(PermissionError):
    """The two sides do not have the same secret."""


def has_secret() -> bool:
    return bool(_secret())


def _secret() -> bytes:
    return os.fsencode(os.environ.get(VARIABLE, "").strip())


class Security:
    """Opens connections with the secret that the environment has now, or without TLS if it has none."""

    def __init__(self) -> None:
        self._contexts = _contexts(_secret()) if has_secret() else None

    def open(self, stream: Stream, *, is_server: bool) -> Stream:
        """Shake hands. Raise `SecretError` or another `OSError` if the other side does not belong."""
        own = GREETINGS[self._contexts is not None]
        stream.sendall(own)
        theirs = read(stream, len(own))
        if theirs not in GREETINGS.values():
            raise ProtocolError("another program answers there, or another version of distsgd")
        if theirs != own:
            raise SecretError(f"{VARIABLE} is set {'here, but not there' if self._contexts else 'there, but not here'}")
        return stream if self._contexts is None else Encrypted(stream, self._contexts[is_server], is_server)


class Encrypted:
    """TLS over any stream. Unlike with `ssl.SSLSocket`, one thread may send while another receives."""

    def __init__(self, stream: Stream, context: ssl.SSLContext, is_server: bool) -> None:
        self._stream, self._incoming, self._outgoing = stream, ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)
        self._lock, self._buffer = threading.Lock(), memoryview(bytearray(1 << 12))
        self.settimeout, self.shutdown, self.close = stream.settimeout, stream.shutdown, stream.close
        self._shake_hands()
        self._buffer = memoryview(bytearray(BLOCK))

    def sendall(self, data: Any) -> None:
        rest = memoryview(data)
        while len(rest):
            with self._lock:
                rest = rest[self._tls.write(rest[:BLOCK]) :]
                encrypted = self._outgoing.read()
            self._stream.sendall(encrypted)

    def recv_into(self, buffer: Any) -> int:
        view, done = memoryview(buffer)[:BLOCK], 0
        while True:
            with self._lock, contextlib.suppress(ssl.SSLWantReadError):
                while done < len(view):
                    count: int = self._tls.read(len(view) - done, view[done:])  # type: ignore[assignment]
                    if not count:
                        return done
                    done += count
            if done or not self._receive():
                return done

    def _receive(self) -> int:
        count = self._stream.recv_into(self._buffer)
        with self._lock:
            return self._incoming.write(self._buffer[:count])

    def _shake_hands(self) -> None:
        while True:
            try:
                return self._tls.do_handshake()
            except ssl.SSLWantReadError:
                pass
            except ssl.SSLError as error:
                raise SecretError(f"{VARIABLE} differs between the two machines") from error
            finally:
                if self._outgoing.pending:
                    self._stream.sendall(self._outgoing.read())
            if not self._receive():
                raise ConnectionResetError("the other side has closed the connection")


@cache
def _contexts(secret: bytes) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the contexts of a client and of a server."""
    if len(secret) < SHORT_SECRET:
        log.warning("distsgd: %s is so short that a stranger may guess it; %s", VARIABLE, NEW_SECRET)
    key = hashlib.scrypt(secret, salt=b"distsgd pre-shared key", n=1 << 14, r=8, p=1, dklen=32)
    client, server = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    for context in (client, server):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.set_ciphersuites("TLS_AES_128_GCM_SHA256")  # such a key needs SHA-256, and would get the slower ChaCha
    client.check_hostname = False
    client.set_psk_client_callback(lambda _: ("distsgd", key))
    server.set_psk_server_callback(lambda _: key)
    server.num_tickets = 0
    return client, server
