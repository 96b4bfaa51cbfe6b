"""Machines find each other through a run's folder, if they share it.

Node 0 owns the folder, and the others answer in `log/`. That is how `gate.py` learns that they share it.
On SLURM, rank 0 writes its names and addresses to `log/`, and the other tasks wait for it.
"""

import contextlib
import os
import platform
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.core.real import interfaces
from distsgd.runner.errors import RunFailedError
from distsgd.runner.runs.files import Row, read_json, write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.schema import Config

ADDRESS = "address.json"
POLL_S = 0.1
LEAVE_S = 20.0  # how long node 0 waits for the others at the end; only a very busy machine needs it


def wait_for_node_0(folder: Path, config: Config) -> None:
    """Wait until the run is under way. With failures.collective=continue, nobody waits for this machine."""
    advice = (
        "Type the same command there, with launcher.node_rank=0. results_dir must be on a file system that all "
        f"machines share, because they meet in {folder.absolute()}"
    )
    if RunFolder(folder).status() != "running":
        print(f"waiting for node 0 to start the run. {advice}", flush=True)
    if not any(
        RunFolder(folder).status() in ("running", "finished") or Rendezvous(folder).present()
        for _ in _polls(folder, config)
    ):
        raise RunFailedError(f"node 0 did not join within launcher.timeout_s={config.launcher.timeout_s}. {advice}")
    print("this machine trains now; `experiments status` shows the progress", flush=True)


def answer(folder: Path, node: int) -> None:
    """Show node 0 that this machine sees its folder, if it waits there."""
    for each in (folder.parent, folder):  # see `_polls`
        os.scandir(each).close()
    state = RunFolder(folder).state()
    if state.get("status") == "queued" and state.get("attempt") and unanswered(folder, [node], state["attempt"]):
        write_json(_answer_file(folder, node), {"attempt": state["attempt"], "host": platform.node()})


def forget_answers(folder: Path, nodes: Iterable[int]) -> None:
    RunFolder(folder).write_state("queued")
    for node in nodes:
        _answer_file(folder, node).unlink(missing_ok=True)


def publish_address(folder: Path, attempt: Row, names: Sequence[str]) -> None:
    about = {"attempt": attempt, "names": names, "addresses": [*interfaces.addresses()]}
    write_json(RunFolder(folder).log_folder / ADDRESS, about)


def wait_for_address(folder: Path, attempt: Row, config: Config) -> str:
    """Return an address at which this task reaches rank 0. Ignore what an earlier attempt left in the folder."""
    path = RunFolder(folder).log_folder / ADDRESS
    for _ in _polls(path.parent, config):
        published = read_json(path) or {}
        if published.get("attempt") == attempt:
            hints = [*published["names"], os.environ.get("SLURM_LAUNCH_NODE_IPADDR", "")]  # srun is often with rank 0
            return interfaces.address_of(published["addresses"], hints)
    raise RunFailedError(
        f"rank 0 did not write its address to {path} within launcher.timeout_s={config.launcher.timeout_s}; "
        "check that its task started and that all nodes share results_dir"
    )


def unanswered(folder: Path, nodes: Iterable[int], attempt: str) -> list[int]:
    with contextlib.suppress(OSError):  # see `_polls`
        os.scandir(RunFolder(folder).log_folder).close()
    return [node for node in nodes if (read_json(_answer_file(folder, node)) or {}).get("attempt") != attempt]


def _polls(watched: Path, config: Config) -> Iterator[None]:
    """Yield whenever it is time to look into a folder again, until launcher.timeout_s has passed."""
    deadline = time.monotonic() + config.launcher.timeout_s
    while time.monotonic() < deadline:
        yield
        time.sleep(POLL_S)
        with contextlib.suppress(OSError):  # NFS caches "no such file" for up to a minute, unless the folder is opened
            os.scandir(watched).close()
    yield


def _answer_file(folder: Path, node: int) -> Path:
    return RunFolder(folder).log_folder / f"node-{node:05d}.json"


def named(nodes: Sequence[int]) -> str:
    return f"node{'s' if len(nodes) > 1 else ''} {', '.join(map(str, nodes))}"
