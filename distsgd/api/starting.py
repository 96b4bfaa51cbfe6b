"""`distsgd.run` and `distsgd.simulate`."""

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from distsgd.api.caller import ask
from distsgd.api.one_run import Run
from distsgd.api.saved_graphs import is_graph, saved
from distsgd.api.words import words_of
from distsgd.runner.errors import ConfigError, RunFailedError, require

Given = str | Callable[..., Any] | Mapping[str, Any]
Folder = str | os.PathLike[str]


def run(*given: Given, config_dir: Folder | None = None, quiet: bool = False, **settings: Any) -> Run:
    """Train as `run-experiment` would, and return the run. A run that has already finished is not repeated.

        distsgd.run("diloco", nodes=4, period=16, optimizer={"lr": 1e-3})
        distsgd.run("sgp", {"model.width": 32}, model=MyNet)

    A SLURM job is only submitted. `Run.wait` waits for it.

    Args:
        given: the algorithm as a name or a class, then any dicts of settings. Their keys may have dots.
        config_dir: a folder with your own options, like --config-dir.
        quiet: print nothing.
        settings: the keys of the command line, or their short names. A dict sets the keys inside a group.
            `topology` may also be a matrix, a NetworkX graph or a list of them, which is saved in `results_dir`.

    Raises:
        ConfigError: a setting is wrong. Nothing was started.
        RunFailedError: the run failed, was stopped, or could not be started.
    """
    return _start(_words(given, settings), config_dir, quiet)


def simulate(*given: Given, config_dir: Folder | None = None, quiet: bool = False, **settings: Any) -> Run:
    """Train on a simulated cluster. This is `run` with `launcher="simulated"`."""
    words = [word for word in _words(given, settings) if word != "launcher=simulated"]
    for key, _, value in (word.partition("=") for word in words):
        require(key != "launcher", key, value, "distsgd.simulate always simulates", "use distsgd.run")
    return _start([*words, "launcher=simulated"], config_dir, quiet)


def _words(given: tuple[Given, ...], settings: dict[str, Any]) -> list[str]:
    pairs: list[tuple[str, Any]] = []
    for position, each in enumerate((*given, settings)):
        if isinstance(each, Mapping):
            pairs += each.items()
        elif position == 0 and not (isinstance(each, str) and "=" in each):
            pairs.append(("algorithm", each))
        else:
            remedy = 'write settings like run("sgp", nodes=4) or run("sgp", {"optimizer.lr": 0.1})'
            raise ConfigError(repr(each), ..., "only the algorithm and dicts may be passed without a name", remedy)
    if is_graph(graph := dict(pairs).get("topology")):
        results_dir = Path(dict(pairs).get("results_dir") or "results")
        pairs = [*saved(graph, results_dir), *(pair for pair in pairs if pair[0] != "topology")]
    return words_of(pairs)


def _start(words: list[str], config_dir: Folder | None, quiet: bool) -> Run:
    answer, output = ask(words, [] if config_dir is None else [f"--config-dir={os.fspath(config_dir)}"], quiet)
    if answer.status and not answer.changed:
        raise RunFailedError(f"the run was not started:\n{output}")
    started = Run._planned(answer.folder)
    return started.wait() if answer.trains_here or answer.status else started  # `wait` raises what the folder records
