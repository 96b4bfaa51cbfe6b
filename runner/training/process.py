"""What every process of a run does first: its log, its signals, its device; then it trains, or simulates."""

from __future__ import annotations

import faulthandler
import multiprocessing
import os
import platform
import re
import signal
import sys
import time
import traceback
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch

from distsgd.runner.configuration import provenance
from distsgd.runner.errors import DataError, HaltedError, RunFailedError
from distsgd.runner.machine.halting import SIGNALS
from distsgd.runner.machine.lifeline import die_with_parent
from distsgd.runner.machine.memory import keep_freed_memory
from distsgd.runner.randomness import seed_generators
from distsgd.runner.runs.files import write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runtimes.real.group import process_group
from distsgd.runner.schema import Config
from distsgd.runner.training.simulated_run import simulate
from distsgd.runner.training.train import train

UNDER_WAY = re.compile(
    r"('|must be Tensor, not )(\w*Request|Gradient|\w+Gradient|Reduction|Composed|Exchange|Receipt|Receive|coroutine)\b"
)
"""Types of what a worker returns, in Python's messages."""


def main_rank(folder: str, stops: Sequence[int] = (signal.SIGUSR2,)) -> HaltedError | None:
    """One process of a run, from start to end. Its place is in the environment, as torch's elastic launch sets it.

    Args:
        stops: signals after which the run makes a checkpoint and stops; none where they are watched for already.

    Returns:
        Where the run has stopped after a signal; None where it has come to its end.

    Raises:
        Exception: whatever went wrong, after writing it to `log/rank-<rank>.error.json`.
    """
    run = Path(folder)
    rank = int(os.environ["RANK"])
    report_file = RunFolder(run).error_file(rank)
    report_file.unlink(missing_ok=True)  # of an earlier attempt
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C ends a rank at once, also inside torch
    if stops:
        SIGNALS.watch(*stops)
    die_with_parent()
    keep_freed_memory()
    log = RunFolder(run).log_file(rank).open("a", buffering=1)
    os.dup2(log.fileno(), sys.stdout.fileno())
    os.dup2(log.fileno(), sys.stderr.fileno())
    for stream in (sys.stdout, sys.stderr):  # whatever the terminal's encoding
        stream.reconfigure(encoding="utf-8")  # type: ignore[union-attr]
    faulthandler.register(signal.SIGTERM, log, chain=True)  # a rank that is stopped says where it stood
    try:
        config = RunFolder(run).config()
        provenance.check(config)
        seed_generators(config.seed, "global generators", rank)  # workers of a method that draws from them differ
        device = _device(config)
        if config.launcher.simulated:
            simulate(config, run, device)
        else:
            with process_group(config):
                train(config, run, device)
    except HaltedError as halted:
        if rank == 0 and not config.launcher.on_slurm:  # whose task knows what comes next
            RunFolder(run).write_state("interrupted", str(halted), halted=str(halted))
        _end_helpers()
        return halted
    except BaseException as error:
        foreseen = isinstance(error, (RunFailedError, DataError))  # these say all there is to say
        report = {
            "rank": rank,
            "time": time.time(),
            "error": str(error) if foreseen else _told(error),
            "traceback": "" if foreseen else traceback.format_exc(),
        }
        write_json(report_file, report)
        _end_helpers()
        if isinstance(error, SystemExit):
            os._exit(1)  # exit status 0 would pass for success
        raise
    return None


def _told(error: BaseException) -> str:
    """The error, with advice after a missing `await` or a timeout."""
    text = f"{type(error).__name__}: {error}"
    if isinstance(error, TypeError | AttributeError) and UNDER_WAY.search(text):
        text += "; what a worker is asked for has to be awaited: x = await worker.all_reduce(x, group)"
    if isinstance(error, RuntimeError) and "Timed out waiting" in text:
        text += "; another worker did not answer in time. If it is only slow, raise launcher.timeout_s"
    return text


def _end_helpers() -> None:
    """Loaders of a rank that stops midway: its end would wait for theirs, which nobody calls any more."""
    for helper in multiprocessing.active_children():
        helper.kill()


def _device(config: Config) -> torch.device:
    torch.set_num_threads(config.threads_per_worker)
    if config.device == "cpu":
        return torch.device("cpu")
    if torch.cuda.device_count() == 0:
        raise RunFailedError(
            f"device=cuda: torch sees no GPU on {platform.node()}; ask for nodes that have some, or use device=cpu"
        )
    device = torch.device("cuda", int(os.environ["LOCAL_RANK"]) % torch.cuda.device_count())
    torch.cuda.set_device(device)
    return device


def describe_machine() -> dict[str, Any]:
    """Versions that bear on numbers, for environment.json."""
    return {
        "python": platform.python_version(),
        "torch": torch.__version__,
        "cuda": torch.version.cuda,
        "gpus": [torch.cuda.get_device_name(i) for i in range(torch.cuda.device_count())],
        "cpus": os.cpu_count(),
        "platform": platform.platform(),
    }
