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
Pairs = list[tuple[str, Any]]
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
    return _start(_words(_pairs(given, settings)), config_dir, quiet)


def simulate(*given: Given, config_dir: Folder | None = None, quiet: bool = False, **settings: Any) -> Run:
    """Train on a simulated cluster. This is `run` with `launcher="simulated"`."""
    words = _words(_pairs(given, settings))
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
    a list of lists, such as `hidden=[[64, 64]]`, and so do graphs that take turns.
    With `lr="tune"`, a search first chooses the rate of each
    combination, and only the final runs are returned. `experiment` may name a study. `baseline` is --baseline.

    Raises:
        ConfigError: a setting is wrong. Nothing was started.
        RunFailedError: a run or a search failed. The other runs were made, and `distsgd.runs()` has them.
    """
    folders: dict[Any, None] = {}  # a method without a graph has one run for all
    for pairs in _for_each_graph(_pairs(given, settings)):
        call = Call(_words(pairs, is_sweep=True), _folders(config_dir), is_sweep=True, baseline=baseline)
        answer, output = ask(call, quiet)
        if answer.status:
            raise RunFailedError(f"not all runs of the sweep have finished:\n{output}")
        folders |= dict.fromkeys(answer.folders)
    return [*map(Run._planned, folders)]


def _for_each_graph(pairs: Pairs) -> list[Pairs]:
    """A saved graph needs several settings, so each is a sweep of its own."""
    graphs = dict(pairs).get("topology")
    if not (isinstance(graphs, list | tuple) and any(map(is_graph, graphs))):
        return [pairs]
    return [[*_settings_of(graph, pairs), *_without_graph(pairs)] for graph in graphs]


def _folders(config_dir: Folder | None) -> list[Path]:
    return [] if config_dir is None else [Path(config_dir)]


def _pairs(given: Sequence[object], settings: dict[str, Any]) -> Pairs:
    pairs: Pairs = []
    for position, each in enumerate((*given, settings)):
        if isinstance(each, Mapping):
            pairs += each.items()
        elif position == 0 and not (isinstance(each, str) and "=" in each):
            pairs.append(("algorithm", each))
        else:
            remedy = 'write settings like run("sgp", nodes=4) or run("sgp", {"optimizer.lr": 0.1})'
            raise ConfigError(repr(each), ..., "only the algorithm and dicts may be passed without a name", remedy)
    return pairs


def _words(pairs: Pairs, is_sweep: bool = False) -> list[str]:
    graph = dict(pairs).get("topology")
    if is_graph(graph) and not (is_sweep and isinstance(graph, list | tuple)):
        pairs = [*_settings_of(graph, pairs), *_without_graph(pairs)]
    return words_of(pairs, is_sweep)


def _settings_of(graph: Any, pairs: Pairs) -> Pairs:
    results_dir = Path(dict(pairs).get("results_dir") or "results")
    return saved(graph, results_dir) if is_graph(graph) else [("topology", graph)]


def _without_graph(pairs: Pairs) -> Pairs:
    return [pair for pair in pairs if pair[0] != "topology"]


def _start(words: list[str], config_dir: Folder | None, quiet: bool) -> Run:
    answer, output = ask(Call(words, _folders(config_dir)), quiet)
    if answer.status and not answer.changed:
        raise RunFailedError(f"the run was not started:\n{output}")
    started = Run._planned(answer.folders[0])
    return started.wait() if answer.trains_here or answer.status else started  # `wait` raises what the folder records
