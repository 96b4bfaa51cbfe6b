"""`distsgd.run`, `distsgd.simulate` and `distsgd.sweep`."""

import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from distsgd.api.caller import Call, ask
from distsgd.api.one_run import Run
from distsgd.api.saved_graphs import is_graph, saved
from distsgd.runner.errors import ConfigError, RunFailedError, require
from distsgd.runner.request.from_python import words_of
from distsgd.runner.request.request import Request

Method = str | Callable[..., Any]
Given = Method | Mapping[str, Any]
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
    words = _words(given, settings)
    for setting in Request.of(words):
        is_other = setting.key == "launcher" and setting.value != "simulated"
        require(not is_other, "launcher", setting.value, "distsgd.simulate always simulates", "use distsgd.run")
    return _start(Request.of(words).with_values({"launcher": "simulated"}).words, config_dir, quiet)


def sweep(
    *given: Given | Sequence[Method],
    baseline: bool = False,
    config_dir: Folder | None = None,
    quiet: bool = False,
    **settings: Any,
) -> list[Run]:
    """Train every combination of the values as `run-experiment -m` would, and return the runs.

        distsgd.sweep(["sgp", "dpsgd"], nodes=[4, 8], seed=range(3), lr="tune", launcher="simulated")

    The arguments are those of `run`, but a list or a range holds the values to try. So a setting that is a list needs
    a list of lists, such as `hidden=[[64, 64]]`. With `lr="tune"`, a search first chooses the rate of each
    combination, and only the final runs are returned. `experiment` may name a study. `baseline` is --baseline.

    Raises:
        ConfigError: a setting is wrong. Nothing was started.
        RunFailedError: a run or a search failed. The other runs were made, and `distsgd.runs()` has them.
    """
    call = Call(_words(given, settings, is_sweep=True), _folders(config_dir), is_sweep=True, baseline=baseline)
    answer, output = ask(call, quiet)
    if answer.status:
        raise RunFailedError(f"not all runs of the sweep have finished:\n{output}")
    return [*map(Run._planned, answer.folders)]


def _folders(config_dir: Folder | None) -> list[Path]:
    return [] if config_dir is None else [Path(config_dir)]


def _words(given: Sequence[object], settings: dict[str, Any], is_sweep: bool = False) -> list[str]:
    pairs: list[tuple[str, Any]] = []
    for position, each in enumerate((*given, settings)):
        if isinstance(each, Mapping):
            pairs += each.items()
        elif position == 0 and not (isinstance(each, str) and "=" in each):
            pairs.append(("algorithm", each))
        else:
            remedy = 'write settings like run("sgp", nodes=4) or run("sgp", {"optimizer.lr": 0.1})'
            raise ConfigError(repr(each), ..., "only the algorithm and dicts may be passed without a name", remedy)
    graph = dict(pairs).get("topology")
    are_names = is_sweep and isinstance(graph, list | tuple) and not any(map(is_graph, graph))
    if is_graph(graph) and not are_names:
        results_dir = Path(dict(pairs).get("results_dir") or "results")
        pairs = [*saved(graph, results_dir), *(pair for pair in pairs if pair[0] != "topology")]
    return words_of(pairs, is_sweep)


def _start(words: list[str], config_dir: Folder | None, quiet: bool) -> Run:
    answer, output = ask(Call(words, _folders(config_dir)), quiet)
    if answer.status and not answer.changed:
        raise RunFailedError(f"the run was not started:\n{output}")
    started = Run._planned(answer.folders[0])
    return started.wait() if answer.trains_here or answer.status else started  # `wait` raises what the folder records
