"""The process in which `distsgd.run` takes the steps of run-experiment.

These steps set signal handlers, environment variables, seeds and Hydra's global state. Here they cannot disturb the
caller, and multiprocessing has no script of the caller to import again.
"""

import ctypes
import os
import pickle
import shutil
import signal
import sys
import time
from collections import Counter
from multiprocessing import util

from distsgd.api.caller import Answer, Request
from distsgd.errors import ConfigError, as_typed, require
from distsgd.runner import main as command_line
from distsgd.runner.configuration.own_code import with_targets
from distsgd.runner.configuration.tuning import is_open
from distsgd.runner.configuration.typed import key_of, settings
from distsgd.runner.machine import locks, sockets, variables
from distsgd.runner.runs.folder import RunFolder, run_folder
from distsgd.runner.runs.meeting import folder_on
from distsgd.runner.schema import Cell
from distsgd.runner.studies import catalogue

PR_SET_PDEATHSIG = 1
POLL_S = 0.2


def main(descriptor: int) -> None:
    """Read a `Request` from an open file, and append the `Answer` or a `ConfigError`."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGINT)  # the caller's death acts like Ctrl-C
    with open(descriptor, "r+b") as file:
        request: Request = pickle.load(file)
        if os.getppid() != request.caller:  # it has died already
            return
        try:
            pickle.dump(_run(request), file)
        except ConfigError as error:
            pickle.dump(_portable(error), file)
        except KeyboardInterrupt:
            sys.exit(130)


def _run(request: Request) -> Answer:
    sys.argv = ["run-experiment", *request.words, *request.flags]  # for environment.json
    variables.settle()
    [(config, overrides)] = _plan(parse(request))
    run = RunFolder(run_folder(config).absolute())
    before = run.state()
    status = command_line.run([(config, overrides)])
    if config.launcher.node_rank and not run.path.exists():  # the machines share no disk
        run = RunFolder(folder_on(config.launcher.node_rank, run.path))
    trains_here = not (config.dry_run or config.launcher.on_slurm or config.launcher.node_rank)
    while trains_here and not status and _is_being_prepared(run):
        time.sleep(POLL_S)
    return Answer(run.path, status, trains_here, changed=run.state() != before)


def parse(request: Request) -> command_line.Command:
    """Compose the one run that a request asks for."""
    # `settings` joins words that a shell has split. These are complete, so it gets one at a time.
    words = [*with_targets([settings([word, *request.flags])[0] for word in request.words]), *request.flags]
    for study, _ in catalogue.asked(words):
        remedy = f"type `run-experiment experiment={study.name}`, then read the results with distsgd.runs()"
        raise ConfigError("experiment", study.name, "is a study of many runs, and one call is one run", remedy)
    command = command_line.parse_settings(words)
    for config, _ in command.composed[0]:
        remedy = "type the command `run-experiment`, then read the results with distsgd.runs()"
        require(not is_open(config), str(config.tuning.key), "tune", "makes many runs, and one call is one run", remedy)
    for key, count in Counter(map(key_of, command.words)).items():
        require(count == 1, key, ..., "is set more than once", "keep one of the values")
    return command


def _plan(command: command_line.Command) -> list[Cell]:
    """Importing torch can swallow a KeyboardInterrupt, so Ctrl-C cleans up and exits directly during planning."""

    def stop(*_: object) -> None:
        shutil.rmtree(util.get_temp_dir(), ignore_errors=True)
        os._exit(130)

    sockets.make_room()
    signal.signal(signal.SIGINT, stop)
    try:
        return command_line.plan(command)
    finally:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def _is_being_prepared(run: RunFolder) -> bool:
    """Return whether another process has just taken the run, so that its folder does not show this yet."""
    is_locked = locks.lock_file(run.path).exists() and not locks.deserted(run.path)
    return is_locked and run.status() not in ("running", "finished")


def _portable(error: ConfigError) -> ConfigError:
    """Return a copy that the caller can unpickle without importing anything."""
    value = error.value if type(error.value).__module__ == "builtins" else as_typed(error.value)
    copy = ConfigError(error.key, value, error.problem, error.remedy)
    copy.args = (str(error),)  # it may list several mistakes
    return copy
