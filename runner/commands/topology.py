"""`experiments topology`."""

import sys
from pathlib import Path
from typing import Annotated, Any

import typer
lazy from omegaconf import OmegaConf

from distsgd.algorithms.topology import MOST_WORKERS, describe
from distsgd.core.conf import names
from distsgd.core.conf.build import Node
from distsgd.core.conf.options import options_of, read_option
from distsgd.core.graphs.naming import file_name, is_file, is_path
from distsgd.runner.commands.options import option, user_errors
from distsgd.runner.errors import require
from distsgd.runner.request.request import Request
from distsgd.runner.runs.order import unknown_name
lazy from distsgd.core.conf.graphs import check_size, make_schedule, topologies_in
lazy from distsgd.core.graphs.weights import disconnection

WORKERS = 8  # of a graph that has no size of its own


def _topologies(incomplete: str = "") -> list[str]:
    return [name for name in options_of("topology") if name.startswith(incomplete) and name not in ("none", "file")]


@user_errors()
def topology(
    name: Annotated[
        str, typer.Argument(help="A topology's name, a graph's file, or module:function.", autocompletion=_topologies)
    ],
    workers: Annotated[
        int | None,
        typer.Option("--workers", "-n", help="The number of workers.", min=1, show_default="the graph's own, or 8"),
    ] = None,
    option: Annotated[list[str] | None, option("Change a setting, such as peers=3.", metavar="KEY=VALUE")] = None,
    config_dir: Annotated[Path | None, typer.Option(help="A folder with your own options.", metavar="DIR")] = None,
) -> None:
    """Show a topology's mixing matrices and spectral gap.

    Examples: experiments topology one_peer_exponential --workers 8, or experiments topology graph.txt
    """
    require((workers or 0) <= MOST_WORKERS, "--workers", workers, f"must be at most {MOST_WORKERS:,}")
    name = name.removeprefix("topology=")
    folders = Request.of([] if config_dir is None else [f"--config-dir={config_dir}"]).option_folders()
    node = _changed(_node(name, folders), option or [])
    if str(Path.cwd()) not in sys.path:
        sys.path.append(str(Path.cwd()))  # the user's code may be in the current directory
    name = file_name(node) if is_file(node) else name
    notes: list[str] = []
    graph = make_schedule(node, workers or WORKERS, None, name, notes.append)
    check_size(graph, workers or graph.size, name)
    notes += [f"warning: {name} {problem}" for problem in map(disconnection, topologies_in(graph)) if problem]
    typer.echo("\n".join([*notes, describe(graph, "epoch")]))


def _node(name: str, folders: list[Path]) -> Node:
    if is_path(name, folders):
        return read_option("topology", "file")[0] | {"path": name}
    if ":" in name:
        return {"_target_": names.standard(name.replace(".py:", ":"))}
    if name == "none" or name not in options_of("topology", folders):
        raise unknown_name("topology", name, {*options_of("topology", folders)} - {"none", "file"})
    return read_option("topology", name, folders)[0]


def _changed(node: Node, settings: list[str]) -> Any:
    for setting in settings:
        require("=" in setting, "--option", setting, "must be KEY=VALUE, such as peers=3")
    changes = OmegaConf.from_dotlist([setting.removeprefix("topology.") for setting in settings])
    return OmegaConf.to_container(OmegaConf.merge(node, changes))
