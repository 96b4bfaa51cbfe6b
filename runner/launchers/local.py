"""Processes on this machine, started through torch's elastic launch API (what torchrun uses): one per GPU (per CPU
worker).

The processes are forked from a server that has torch loaded; the cells of a sweep share it.
"""

from __future__ import annotations

import contextlib
import logging
import os
import signal
from collections.abc import Iterable
from multiprocessing import active_children, util
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from distsgd import models
from distsgd.runner.build import targets
from distsgd.runner.config import gpus_per_worker
from distsgd.runner.emulation.switch import Hosts, hosts_of
from distsgd.runner.errors import InterruptedRunError, RunFailedError
from distsgd.runner.launchers import fork_server
from distsgd.runner.launchers.failures import error_of, first_failure
from distsgd.runner.launchers.rendezvous import meet, store_kept
from distsgd.runner.machine.open_files import allow_many
from distsgd.runner.machine.sockets import make_room
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.schema import Config, Settings

AVERAGES_GRADIENTS = "distsgd.algorithms.allreduce.AllReduce"
IN_MEMORY = {
    *("distsgd.runner.data.cifar.cifar10", "distsgd.runner.data.cifar.cifar100", "distsgd.runner.data.digits.digits"),
    *("distsgd.runner.data.fashion_mnist.fashion_mnist", "distsgd.runner.data.synthetic.synthetic"),
    *("distsgd.runner.data.text.text", "distsgd.runner.data.text.shakespeare"),
}
"""Data sets that are read without torchvision."""


def warm_up(cells: Iterable[Settings] = ()) -> None:
    """Start the server that these runs' workers are forked from, with torch loaded there and here.

    Raises:
        ConfigError: there is no folder for its socket.
    """
    make_room()
    allow_many()  # for this process, where the store of all ranks is, and for the server and what is forked from it
    fork_server.start(_libraries(cells))


def _libraries(cells: Iterable[Settings]) -> list[str]:
    """What takes as long to import as torch, if one of these runs needs it, or, having code of the user's, may do so.

    ResNets and image folders need torchvision; torch's data-parallel module, which averages gradients, its compiler.
    """
    needed = set()
    for config in cells:
        methods, network = [*targets(config.algorithm)], str(config.model.get("_target_"))
        images = str(config.dataset.get("_target_"))
        if network.removeprefix("distsgd.models.") not in models.WITHOUT_TORCHVISION or images not in IN_MEMORY:
            needed.add("torchvision")
        if config.launcher.emulated:
            needed.add("pyroute2")
        if not config.launcher.simulated and (
            AVERAGES_GRADIENTS in methods
            or gpus_per_worker(Config({**config, "gpus_per_node": config["gpus_per_node"] or 1}))
            > 1  # not yet resolved
            or any(not method.startswith("distsgd.algorithms.") for method in methods)
        ):
            needed.add("torch._dynamo")
    return sorted(needed)


def launch(folder: Path, config: Config) -> None:
    """Run the frozen configuration in `folder` to its end; on hosts of their own where it asks for such.

    Raises:
        RunFailedError: a process raised or was killed; the others are gone too.
        InterruptedRunError: this process was asked to stop; no process is left.
    """
    from torch.distributed.elastic.multiprocessing.api import SignalException
    from torch.distributed.elastic.multiprocessing.errors import ChildFailedError
    from torch.distributed.launcher.api import elastic_launch

    others = active_children()
    logging.disable(logging.CRITICAL)  # what happened is told below, in our words
    handlers = {number: signal.signal(number, _stop) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)}
    try:
        several = bool(config["launcher"].get("rendezvous"))
        if several:
            meet(folder, config)
        # Elastic launch keeps empty files of each rank there.
        with (
            hosts_of(config) if config.launcher.emulated else contextlib.nullcontext() as hosts,
            store_kept(folder, config) if several else contextlib.nullcontext(),
            TemporaryDirectory(prefix="distsgd-", dir=util.get_temp_dir()) as scratch,
        ):
            elastic_launch(_launch_config(folder, config, scratch), main_rank_on_host)(str(folder.resolve()), hosts)
    except ChildFailedError as error:
        if any(failure.exitcode == -signal.SIGINT for failure in error.failures.values()):
            raise InterruptedRunError(signal.SIGINT) from error
        rank, failure = min(error.failures.items())
        raise error_of(first_failure(RunFolder(folder).log_folder, rank, failure.exitcode)) from error
    except (OSError, RuntimeError) as error:  # a port that is taken, a store that cannot be reached
        raise RunFailedError(f"the processes could not be started: {type(error).__name__}: {error}") from error
    except SignalException as error:
        for number in handlers:  # at once: a second Ctrl-C leaves the end of this process alone
            signal.signal(number, signal.SIG_IGN)
        handlers = {}  # none to go back to
        for process in {*active_children()} - {*others}:  # elastic launch stops no rank until it has started all
            process.kill()
        raise InterruptedRunError(error.sigval) from error
    finally:
        logging.disable(logging.NOTSET)
        for number, handler in handlers.items():
            signal.signal(number, handler)


def main_rank_on_host(folder: str, hosts: Hosts | None) -> None:
    """`main_rank` in a child of the fork server. With emulated hosts, it first moves onto that of its node."""
    fork_server.accept_ctrl_c()
    if hosts is not None:
        hosts.enter(int(os.environ["RANK"]))
    from distsgd.runner.training.process import main_rank

    main_rank(folder)


def _stop(number: int, _: object) -> None:
    """What elastic launch does on a signal; it does so only once it is under way."""
    from torch.distributed.elastic.multiprocessing.api import SignalException

    raise SignalException("stopped", signal.Signals(number))


def _launch_config(folder: Path, config: Config, scratch: str) -> Any:
    from torch.distributed.elastic.multiprocessing.api import DefaultLogsSpecs
    from torch.distributed.launcher.api import LaunchConfig

    launcher = config["launcher"]
    common: dict[str, Any] = {
        "run_id": folder.name,
        "max_restarts": 0,
        "logs_specs": DefaultLogsSpecs(log_dir=scratch),
        "monitor_interval": 0.05,
        "start_method": "forkserver",
    }
    if launcher.get("rendezvous"):
        return LaunchConfig(
            min_nodes=config.nodes,
            max_nodes=config.nodes,
            nproc_per_node=config.gpus_per_node,
            rdzv_backend="static",
            rdzv_endpoint=launcher["rendezvous"],
            rdzv_configs={"rank": launcher["node_rank"], "timeout": launcher["timeout_s"]},
            **common,
        )
    return LaunchConfig(
        min_nodes=1,
        max_nodes=1,
        nproc_per_node=config.processes,
        rdzv_backend="c10d",
        rdzv_endpoint="localhost:0",
        local_addr="localhost",
        **common,
    )
