"""Where the machines of a run meet, and what they have agreed on there.

A machine that works in a folder of its own has `machines.json` in it. Without that file, the run's folder is shared.
"""

from pathlib import Path
from typing import NamedTuple

from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.core.meeting.client import Client
from distsgd.core.meeting.places import store_at
from distsgd.core.meeting.store import Store
from distsgd.core.network.sockets import parse_address
from distsgd.runner.errors import ConfigError
from distsgd.runner.runs.files import read_json
from distsgd.runner.settings.schema import Config

SETTING, FILE = "launcher.rendezvous", "machines.json"
NEEDS_ALL = "type the command again on all machines. With failures.collective=continue, the others would train on"


class Apart(NamedTuple):
    """The content of machines.json."""

    attempt: str
    disk: str  # names this folder. A machine that returns with an empty disk has another
    uses_torch: bool  # gloo or NCCL connect the machines
    is_host: bool  # this machine's launcher runs the server


def apart(folder: Path) -> Apart | None:
    found = read_json(folder / FILE)
    return Apart(**found) if found else None


def folder_on(node: int, folder: Path) -> Path:
    """Return where a machine keeps a run whose folder it does not share."""
    results = folder.parents[2]
    return results / f"node-{node}" / folder.relative_to(results) if node else folder


def is_bare(config: Config) -> bool:
    """Return whether the machines meet at HOST:PORT, which needs no secret."""
    return "://" not in str(config.launcher.rendezvous)


def store_of(config: Config) -> Store:
    """Check launcher.rendezvous, without connecting."""
    place = str(config.launcher.rendezvous)
    if not is_bare(config):
        return store_at(place, SETTING)
    if "/" in place or (address := parse_address(place)) is None:
        raise ConfigError(
            SETTING, place, "must be host:port, e.g. 10.0.0.1:29500, or tcp://HOST:PORT, or a bucket's URL"
        )
    return Client(address)


def team_of(folder: Path, config: Config) -> Rendezvous:
    """Return where a run's workers find each other. The caller closes its store."""
    if (own := apart(folder)) is None:
        return Rendezvous(folder)
    if isinstance(store := store_of(config), Client):
        store.is_here = own.is_host
    return Rendezvous(folder.name, store)


def own_ranks(config: Config) -> range:
    """Return the ranks on this machine, in a run with launcher.rendezvous."""
    first = (config.launcher.node_rank or 0) * config.gpus_per_node
    return range(first, first + config.gpus_per_node)
