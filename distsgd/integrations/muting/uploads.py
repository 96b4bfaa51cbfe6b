"""Answers a muted script's HTTP requests that would change something, instead of sending them."""

import socket
from collections.abc import Callable
from types import ModuleType
from typing import Any

from distsgd.integrations.patching import surround_in_class

BODY = b"{}"
ANSWER = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\nConnection: close\r\n\r\n" + BODY
IsHeld = Callable[[str], bool]  # whether requests of this method are held back now


class _Answered(socket.socket):
    """A connection that sends nothing, and has its answer already."""

    @classmethod
    def new(cls) -> "_Answered":
        near, far = socket.socketpair()
        with far:
            far.sendall(ANSWER)
        return cls(fileno=near.detach())

    def sendall(self, *_: Any) -> None:
        pass


def adapt_http_client(module: ModuleType, is_held: IsHeld) -> None:
    """urllib, requests and boto3 all send through it."""

    def putrequest(put: Callable[..., None], connection: Any, method: str, *arguments: Any, **options: Any) -> None:
        if is_held(method):
            connection.close()
            connection.sock = _Answered.new()
        put(connection, method, *arguments, **options)

    surround_in_class(module.HTTPConnection, "putrequest", putrequest)


def adapt_httpx(module: ModuleType, is_held: IsHeld) -> None:
    def handle_request(handle: Callable[..., Any], transport: Any, request: Any) -> Any:
        return module.Response(200, content=BODY) if is_held(request.method) else handle(transport, request)

    surround_in_class(module.HTTPTransport, "handle_request", handle_request)
