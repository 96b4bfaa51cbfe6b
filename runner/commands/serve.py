"""`experiments serve`: a meeting place that outlives every worker."""

from pathlib import Path
from typing import Annotated

import typer

from distsgd.runner.commands.options import option, user_errors
lazy from distsgd.core.meeting.serving import serve_until_stopped


@user_errors()
def serve(
    address: Annotated[str, typer.Argument(help="PORT, or HOST:PORT to listen on one address only.")] = "29500",
    folder: Annotated[Path | None, option("Keep records and final models here.", default="a temporary folder")] = None,
) -> None:
    """Run a meeting place for workers that share no disk.

    Start it on a machine that is not preempted, with the workers' DISTSGD_SECRET. They then use tcp://HOST:PORT.
    """
    serve_until_stopped(address, folder)
