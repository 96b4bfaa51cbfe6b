"""Name the runs of a study that have not finished."""

from collections.abc import Sequence
from dataclasses import dataclass

from distsgd.runner.report.unfinished import NOT_STARTED
from distsgd.runner.request.request import Request, Setting
from distsgd.runner.runs.run import Run
from distsgd.runner.settings.identity import is_outside
from distsgd.runner.settings.schema import Settings

MOST_LINES = 24


@dataclass(frozen=True)
class MissingRun:
    """A run that a study needs, with its settings and its status."""

    config: Settings
    settings: Request
    status: str = NOT_STARTED
    run: Run | None = None  # if it has been started


def sentence(study: str, runs: Sequence[MissingRun], finished: int) -> str:
    """Count and name a study's missing runs. Return "" if there are none."""
    count = f"{study}: {len(runs)} of {len(runs) + finished} runs have not finished"
    return f"{count}: {named(runs)}." if runs else ""


def named(runs: Sequence[MissingRun]) -> str:
    """Describe the runs in few words, such as "algorithm=sgp nodes=16,32 seed=0,1,2 (queued)"."""
    common = {each for each in runs[0].settings if all(each in run.settings for run in runs)} if runs else set()
    seeds: dict[tuple[str, str, int], list[int]] = {}
    for run in runs:
        own = run.settings.keeping(lambda each: each not in common or str(each).startswith(("algorithm", "topology")))
        method = str(own.keeping(_is_shown))
        seeds.setdefault((method, run.status, run.config.nodes), []).append(run.config.seed)
    sizes: dict[tuple[str, str, str], list[int]] = {}
    for (method, status, nodes), values in seeds.items():
        sizes.setdefault((method, status, _listed(values)), []).append(nodes)
    lines = [f"{name} nodes={_listed(nodes)} seed={seed} ({status})" for (name, status, seed), nodes in sizes.items()]
    return "; ".join(lines[:MOST_LINES]) + "; and others" * (len(lines) > MOST_LINES)


def _is_shown(setting: Setting) -> bool:
    return setting.key not in ("experiment", "nodes", "seed") and not is_outside(setting.key)


def _listed(values: Sequence[int]) -> str:
    return ",".join(map(str, sorted(values)))
