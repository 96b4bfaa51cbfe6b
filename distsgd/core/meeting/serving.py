"""`distsgd serve` and `experiments serve`: a meeting place that outlives every worker."""

import contextlib
import signal
import threading
from pathlib import Path

from distsgd.core.meeting.server import Server
from distsgd.core.network import tls
from distsgd.core.network.sockets import parse_address
from distsgd.core.network.streams import reason
from distsgd.errors import ConfigError, require


def serve_until_stopped(address: str, folder: Path | None) -> None:
    """`address` is PORT or HOST:PORT."""
    host, _, port = address.removeprefix("tcp://").rpartition(":")
    if (found := parse_address(f"{host or 'HOST'}:{port}")) is None:
        raise ConfigError("address", address, "must be PORT or HOST:PORT, with a port from 1 to 65535")
    require(tls.has_secret(), tls.VARIABLE, ..., "is not set", tls.NEW_SECRET)
    if folder is not None:
        (folder := folder.expanduser()).mkdir(parents=True, exist_ok=True)
    try:
        server = Server(found if host else found._replace(host=""), folder)
    except OSError as error:
        raise ConfigError("address", address, reason(error), "give only a free port") from None
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.closing(server), contextlib.suppress(KeyboardInterrupt):
        where = "" if host else ", where HOST is this machine's address"
        print(f"workers can meet at tcp://{found}{where}. Ctrl-C stops the server", flush=True)
        threading.Event().wait()
