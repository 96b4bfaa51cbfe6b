"""Starts one process per GPU or CPU worker on this machine, through torch's elastic launch (the API of torchrun)."""

import contextlib
import logging
import signal
from collections.abc import Iterable, Iterator
from multiprocessing import active_children, util
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from distsgd.core.network.sockets import Address
from distsgd.core.open_files import allow_many
from distsgd.runner.emulation.switch import hosts_of
from distsgd.runner.errors import InterruptedRunError, RunFailedError
from distsgd.runner.launchers import fork_server
from distsgd.runner.launchers.failures import error_of, first_failure
from distsgd.runner.launchers.libraries import slow_imports
from distsgd.runner.launchers.ports import torch_store
from distsgd.runner.launchers.rendezvous import wait_for_node_0
from distsgd.runner.launchers.supervisor import supervise
from distsgd.runner.machine.sockets import make_room
from distsgd.runner.runs import tracking
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.schema import Config, Settings

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
STORE_S = 60  # the launchers wait at least so long for torch's store


def warm_up(cells: Iterable[Settings] = ()) -> None:
    """Start the fork server for these runs, unless it is running."""
    make_room()
    allow_many()  # this process holds the store of all ranks; the server and the ranks inherit the limit
    fork_server.start(sorted({library for config in cells for library in slow_imports(config)}))


def launch(folder: Path, config: Config) -> None:
    """Train the run in `folder` to its end. No process is left after a `RunFailedError` or `InterruptedRunError`."""
    if config.is_elastic:
        if config.launcher.node_rank:
            wait_for_node_0(folder, config)
        launch_workers(folder, config)
        tracking.catch_up(config, folder)  # no worker is sure to live long enough to feed a tracker
    else:
        launch_ranks(folder, config)


def launch_ranks(folder: Path, config: Config, store: Address | str | None = None) -> None:
    """Train over gloo or NCCL. Several machines need the address of torch's store on node 0."""
    from torch.distributed.elastic.multiprocessing.api import DefaultLogsSpecs, SignalException
    from torch.distributed.elastic.multiprocessing.errors import ChildFailedError
    from torch.distributed.launcher.api import LaunchConfig, elastic_launch

    def stop(number: int, _: object) -> None:
        raise SignalException("stopped", signal.Signals(number))  # as elastic launch does once it has started

    others = active_children()
    logging.disable(logging.CRITICAL)  # the errors below replace torch's messages
    handlers = {number: signal.signal(number, stop) for number in STOP_SIGNALS}
    try:
        with (
            _not_hiding(SignalException),
            hosts_of(config) if config.launcher.emulated else contextlib.nullcontext() as hosts,
            contextlib.nullcontext(store) if store else torch_store(is_private=True) as address,
            TemporaryDirectory(prefix="distsgd-", dir=util.get_temp_dir()) as scratch,
        ):
            settings = LaunchConfig(
                run_id=folder.name,
                max_restarts=0,
                logs_specs=DefaultLogsSpecs(log_dir=scratch),  # gets an empty file for each rank
                monitor_interval=0.05,
                start_method="forkserver",
                **_machines(config, str(address)),
            )
            elastic_launch(settings, fork_server.run_rank)([str(folder.resolve())], {}, hosts)
    except ChildFailedError as error:
        if any(failure.exitcode == -signal.SIGINT for failure in error.failures.values()):
            raise InterruptedRunError(signal.SIGINT) from error
        rank, failure = min(error.failures.items())
        raise error_of(first_failure(RunFolder(folder).log_folder, rank, failure.exitcode)) from error
    except (OSError, RuntimeError) as error:  # the port is taken, or the store cannot be reached
        raise RunFailedError(f"the processes could not be started: {type(error).__name__}: {error}") from error
    except SignalException as error:
        for number in handlers:  # a second Ctrl-C must not interrupt the clean-up
            signal.signal(number, signal.SIG_IGN)
        handlers = {}
        for process in {*active_children()} - {*others}:  # elastic launch stops no rank until it has started all
            process.kill()
        raise InterruptedRunError(error.sigval) from error
    finally:
        logging.disable(logging.NOTSET)
        for number, handler in handlers.items():
            signal.signal(number, handler)


@contextlib.contextmanager
def _not_hiding(kind: type[Exception]) -> Iterator[None]:
    """Raise an exception of this kind instead of the errors that follow it. A signal can break any clean-up."""
    try:
        yield
    except Exception as error:
        earlier = error.__context__
        while earlier is not None:
            if isinstance(earlier, kind):
                raise earlier from None
            earlier = earlier.__context__
        raise


def launch_workers(folder: Path, config: Config, **more: Any) -> None:
    """Train over distsgd's own connections. `more` is for `supervise`."""
    count = config.workers // config.nodes if config.launcher.rendezvous else config.workers
    first = (config.launcher.node_rank or 0) * count
    with hosts_of(config) if config.launcher.emulated else contextlib.nullcontext() as hosts:
        if not supervise(folder, range(first, first + count), hosts, **more):
            raise InterruptedRunError(signal.SIGUSR2)


def _machines(config: Config, store: str) -> dict[str, Any]:
    """Return elastic launch's settings for how many machines take part and how they meet."""
    nodes, processes = (config.nodes, config.gpus_per_node) if config.launcher.rendezvous else (1, config.processes)
    size = {"min_nodes": nodes, "max_nodes": nodes, "nproc_per_node": processes}
    options = {"rank": config.launcher.node_rank or 0, "timeout": max(STORE_S, config.launcher.timeout_s)}
    return size | {"rdzv_backend": "static", "rdzv_endpoint": store, "rdzv_configs": options}
