"""Machines find each other through a run's folder, if they share it.

Node 0 owns the folder, and the others answer in `log/`. That is how `gate.py` learns that they share it.
On SLURM, rank 0 writes its address to `log/`, and the other tasks wait for it.
"""

import contextlib
import os
import platform
import time
import uuid
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.runner.errors import RunFailedError
from distsgd.runner.runs.files import Row, read_json, write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.schema import Config

ADDRESS = "address.json"
POLL_S = 0.1
LEAVE_S = 20.0  # how long node 0 waits for the others at the end; only a very busy machine needs it


def meet(folder: Path, config: Config) -> None:
    """Wait for all machines of the run. Raise `RunFailedError` after `launcher.timeout_s`."""
    if node := config.launcher.node_rank:
        _join(folder, config, node)
        return
    run, attempt = RunFolder(folder), uuid.uuid4().hex
    missing = list(range(1, config.nodes))
    announced: list[int] = []
    for _ in _polls(run.log_folder, config):
        missing = unanswered(folder, missing, attempt)
        if not missing:
            run.write_state("running", attempt=attempt)
            return
        if missing != announced:
            waiting = f"waiting for {named(missing)}"
            print(waiting if announced else f"{waiting}. {_advice(folder, missing)}", flush=True)
            run.write_state("queued", waiting, attempt=attempt)
            announced = missing
    raise _absent(folder, missing, config)


@contextlib.contextmanager
def store_kept(folder: Path, config: Config) -> Iterator[None]:
    """Keep torch's store on node 0 open until all nodes have finished, so that none sees a broken connection."""
    if node := config.launcher.node_rank:
        try:
            yield
        finally:
            write_json(_answer_file(folder, node), (read_json(_answer_file(folder, node)) or {}) | {"left": True})
        return
    from torch.distributed import TCPStore  # type: ignore[attr-defined]
    from torch.distributed.elastic.rendezvous.utils import parse_rendezvous_endpoint

    host, port = parse_rendezvous_endpoint(config.launcher.rendezvous, -1)
    store = TCPStore(host, port, is_master=True, wait_for_workers=False, multi_tenant=True)  # shared with torch
    yield
    deadline = time.monotonic() + LEAVE_S
    others = [_answer_file(folder, other) for other in range(1, config.nodes)]
    while time.monotonic() < deadline and not all((read_json(path) or {}).get("left") for path in others):
        time.sleep(POLL_S)
    del store


def wait_for_node_0(folder: Path, config: Config) -> None:
    """Wait until the run is under way. With failures.collective=continue, nobody waits for this machine."""
    if RunFolder(folder).status() != "running":
        print(f"waiting for node 0 to start the run. {_advice(folder, [0])}", flush=True)
    if not any(
        RunFolder(folder).status() in ("running", "finished") or Rendezvous(folder).present()
        for _ in _polls(folder, config)
    ):
        raise _absent(folder, [0], config)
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


def publish_address(folder: Path, attempt: Row, host: str) -> None:
    write_json(RunFolder(folder).log_folder / ADDRESS, {"attempt": attempt, "host": host})


def wait_for_address(folder: Path, attempt: Row, config: Config) -> str:
    """Return the host of rank 0. Ignore an address that an earlier attempt left in the folder."""
    path = RunFolder(folder).log_folder / ADDRESS
    for _ in _polls(path.parent, config):
        published = read_json(path) or {}
        if published.get("attempt") == attempt:
            return str(published["host"])
    raise RunFailedError(
        f"rank 0 did not write its address to {path} within launcher.timeout_s={config.launcher.timeout_s}; "
        "check that its task started and that all nodes share results_dir"
    )


def _join(folder: Path, config: Config, node: int) -> None:
    print(f"waiting for node 0 to start the run. {_advice(folder, [0])}", flush=True)
    answered = None  # a state "running" counts only for an attempt that this process has answered
    for _ in _polls(folder, config):
        state = RunFolder(folder).state()
        if state.get("status") == "running" and answered is not None and state.get("attempt") == answered:
            return
        if state.get("status") == "queued" and state.get("attempt") and state["attempt"] != answered:
            answered = state["attempt"]
            write_json(_answer_file(folder, node), {"attempt": answered, "host": platform.node()})
            print("found node 0; the run starts when all nodes are there", flush=True)
    missing = unanswered(folder, range(1, config.nodes), answered) if answered else []
    raise _absent(folder, missing or [0], config)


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


def _advice(folder: Path, missing: Sequence[int]) -> str:
    rank = f"launcher.node_rank={missing[0]}" if len(missing) == 1 else "each machine's own launcher.node_rank"
    return (
        f"Type the same command there, with {rank}. results_dir must be on a file system that all machines share, "
        f"because they meet in {folder.absolute()}"
    )


def _absent(folder: Path, missing: Sequence[int], config: Config) -> RunFailedError:
    limit = f"launcher.timeout_s={config.launcher.timeout_s}"
    return RunFailedError(f"{named(missing)} did not join within {limit}. {_advice(folder, missing)}")
