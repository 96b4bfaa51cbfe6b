"""A port for a server that a test or a benchmark starts later."""

import atexit
import socket


def reserved_port() -> int:
    """Return a loopback port that the system gives to nobody else until this process ends.

    A port that is only free may be taken before the server starts. A server with SO_REUSEADDR can still listen here.
    """
    holder = socket.socket()
    atexit.register(holder.close)
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    port: int = holder.getsockname()[1]
    return port
