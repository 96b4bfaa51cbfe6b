"""`experiments serve`: a meeting place that outlives every worker."""

import contextlib
import signal
import threading
from pathlib import Path
from typing import Annotated

import typer

from distsgd.runner.commands.options import option, user_errors
from distsgd.runner.errors import ConfigError, require


@user_errors()
def serve(
    address: Annotated[str, typer.Argument(help="PORT, or HOST:PORT to listen on one address only.")] = "29500",
    folder: Annotated[Path | None, option("Keep records and final models here.", default="a temporary folder")] = None,
) -> None:
    """Run a meeting place for workers that share no disk.

    Start it on a machine that is not preempted, with the workers' DISTSGD_SECRET. They then use tcp://HOST:PORT.
    """
    from distsgd.core.meeting.server import Server
    from distsgd.core.network import tls
    from distsgd.core.network.sockets import parse_address
    from distsgd.core.network.streams import reason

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
        typer.echo(f"workers can meet at tcp://{found}{where}. Ctrl-C stops the server")
        threading.Event().wait()
