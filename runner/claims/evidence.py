"""Find the runs that a claim needs by their configurations, and read values from them."""

from __future__ import annotations

import copy
import json
import math
import statistics
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache
from pathlib import Path
from typing import Any

from distsgd.core.conf.build import dotted
from distsgd.errors import as_typed
from distsgd.runner.errors import MissingRunsError
from distsgd.runner.report.curves import Heights, mean_height, not_before, time_to, top1_curve
from distsgd.runner.runs import configured
from distsgd.runner.runs.finding import finished
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.order import shorten
from distsgd.runner.runs.run import Run
from distsgd.runner.settings.identity import content, is_outside

SEEDS = 3  # a verdict needs at least this many
Measure = Callable[[Run], float | None]


@dataclass(frozen=True)
class Values:
    """One measured value per seed: `of` maps each seed to its value.

    A run reaches a target accuracy somewhere between two evaluations. For such times, `after` holds the time of the
    evaluation before, and `of` the time of the first one that meets the target (infinite if none does).
    """

    of: dict[int, float]
    after: dict[int, float] = field(default_factory=dict)
    fewest: int = field(default=SEEDS, kw_only=True)  # the number of seeds that a comparison needs

    @property
    def finite(self) -> bool:
        return all(map(math.isfinite, self.of.values()))

    @property
    def earliest(self) -> Values:
        """The earliest times at which the runs may have reached the target."""
        return Values(
            {seed: min(at, self.after.get(seed, at)) if math.isfinite(at) else at for seed, at in self.of.items()}
        )

    def times(self, factor: float) -> Values:
        return Values(*({seed: factor * value for seed, value in each.items()} for each in (self.of, self.after)))

    @property
    def mean(self) -> float:
        return statistics.fmean(self.of.values())

    def __truediv__(self, other: Values) -> Values:
        return Values({seed: a / b for seed, (a, b) in by_seed(self, other).items()}, fewest=self.fewest)

    def __sub__(self, other: Values) -> Values:
        return Values({seed: a - b for seed, (a, b) in by_seed(self, other).items()}, fewest=self.fewest)

    def text(self, form: str, scale: float = 1.0, unit: str = "") -> str:
        """Format as mean ± standard deviation: "4.6 ± 0.1 s", "3.1 to 4.6 ± 0.1 s" or "not reached in 12.0 s"."""
        values = [scale * value for value in self.of.values()]
        lost = sum(math.isinf(value) for value in values)
        earliest = f"{scale * statistics.fmean(self.after.values()):{form}}" if self.after else ""
        if lost == len(values):
            return f"not reached in {earliest} {unit}" if earliest else "never"
        if lost:
            return f"not reached in {lost} of {len(values)} runs"
        spread = f" ± {statistics.stdev(values):{form}}" if len(set(values)) > 1 else ""
        return f"{earliest}{earliest and ' to '}{scale * self.mean:{form}}{spread}{unit and ' '}{unit}"


def by_seed(*sides: Values) -> dict[int, tuple[float, ...]]:
    """Pair up the values of the compared settings by seed. Seeds that one of them lacks are left out."""
    seeds = sorted(set.intersection(*({*side.of} for side in sides)))
    if len(seeds) < (fewest := max(side.fewest for side in sides)):
        raise MissingRunsError(f"{len(seeds)} of {fewest} seeds in common between the compared settings")
    return {seed: tuple(side.of[seed] for side in sides) for seed in seeds}


def of_common_seeds(*sides: Values) -> list[Values]:
    """Keep only the seeds that all the compared settings have."""
    return [Values({seed: side.of[seed] for seed in by_seed(*sides)}) for side in sides]


@dataclass
class Evidence:
    """The finished runs of a preset."""

    runs: Sequence[Run]
    used: list[Run] = field(default_factory=list)  # the runs that values were read from
    problems: list[str] = field(default_factory=list)  # messages about unreadable files
    own: Callable[[], Sequence[Run]] | None = None  # finds the studies' runs (slow), if too many runs match
    curves: dict[Path, Heights] = field(default_factory=dict)
    spare: dict[str, Run] = field(default_factory=dict)  # copies from later folders, used if a run is unreadable
    cost: str = ""  # selects runs unless the conditions name a cost
    matches: dict[str, list[tuple[Run, dict[str, Any]]]] = field(default_factory=dict)  # by the first few conditions

    @classmethod
    def of(cls, preset: str, results_dirs: Sequence[Path], own: Callable[[], Sequence[Run]] | None = None) -> Evidence:
        """Read the runs below each results_dir/runs/<preset>. A run in several folders is taken from the first."""
        found: dict[str, Run] = {}
        spare: dict[str, Run] = {}
        problems: list[str] = []
        for place in results_dirs:
            here, wrong = finished(preset, [place])
            spare |= {name: run for name, run in here.items() if name in found}
            found = here | found
            problems += wrong
        return cls(list(found.values()), problems=problems, own=own, spare=spare)

    @cached_property
    def _settings(self) -> list[tuple[Run, dict[str, Any]]]:
        unreadable = [run for run in self.runs if _settings(run) is None]
        for run in unreadable:
            self.problems.append(f"skipped {run.folder / 'config.yaml'}: cannot be read; rerun=true runs it again")
        spare = [self.spare[run.identity] for run in unreadable if run.identity in self.spare]
        return [(run, settings) for run in (*self.runs, *spare) if (settings := _settings(run))]

    def unused(self, own: Callable[[], Sequence[Run]] | None = None) -> Evidence:
        """Return the same runs for another claim, without reading them again."""
        settings = self._settings  # reading them may add problems
        view = Evidence(self.runs, problems=[*self.problems], own=own, spare=self.spare, matches=self.matches)
        view._settings = settings
        return view

    def __or__(self, other: Evidence) -> Evidence:
        """Return the runs of two presets together."""
        settings = [*self._settings, *other._settings]  # reading them may add problems
        both = Evidence([*self.runs, *other.runs], problems=[*self.problems, *other.problems])
        both.spare, both._settings = self.spare | other.spare, settings
        return both

    def under(self, cost: str) -> Evidence:
        """Return a view of the runs with this cost. It shares `used` and `problems` with the whole."""
        view = copy.copy(self)
        view.cost, view._settings = cost, self._settings
        return view

    def from_seed(self, first: int) -> Evidence:
        """Return a view without the runs of lower seeds."""
        view = replace(self, matches={})
        view._settings = [(run, settings) for run, settings in self._settings if settings.get("seed", 0) >= first]
        return view

    def trained(self, metric: str, **conditions: Any) -> Values:
        return self.measured(metric, problem="supervised", **conditions)

    def reached(self, top1: float, **conditions: Any) -> Values:
        """Return the seconds of training until the runs reached a top-1 accuracy."""
        late = self.measured(lambda run: time_to(self._curve(run), top1), **conditions)
        early = self.measured(lambda run: not_before(self._curve(run), top1), **conditions)
        return Values(late.of, early.of)

    def best_top1(self, **conditions: Any) -> Values:
        """Return the highest top-1 accuracy of any evaluation."""
        return self.measured(lambda run: max((top1 for _, top1 in self._curve(run)), default=None), **conditions)

    def height(self, part: float = 1.0, **conditions: Any) -> Values:
        """Return the mean top-1 accuracy over the first `part` of training."""
        return self.measured(lambda run: mean_height(self._curve(run), part), **conditions)

    def height_until(self, seconds: float, **conditions: Any) -> Values:
        """Return the mean top-1 accuracy over the first `seconds` of training."""

        def height(run: Run) -> float | None:
            return mean_height(curve, min(1.0, seconds / curve[-1][0])) if (curve := self._curve(run)) else None

        return self.measured(height, **conditions)

    def _curve(self, run: Run) -> Heights:
        if run.folder not in self.curves:
            self.curves[run.folder], problem = top1_curve(run)
            self.problems += [problem] if problem else []
        return self.curves[run.folder]

    def measured(self, metric: str | Measure, *, seeds: int = SEEDS, **conditions: Any) -> Values:
        """Return a metric of the runs that match, such as algorithm="sgp", cluster__inter__efficiency=0.95.

        Raise MissingRunsError for too few seeds, and ValueError if the runs differ in other settings or one diverged.
        """
        wanted = {key.replace("__", "."): value for key, value in conditions.items()}
        if self.cost:
            wanted.setdefault("cost", self.cost)
        asked = " ".join(f"{key}={as_typed(value)}" for key, value in wanted.items())
        matching, so_far = self._settings, ""
        for key, value in wanted.items():
            if (so_far := f"{so_far} {key}={value!r}") not in self.matches:
                self.matches[so_far] = [(run, own) for run, own in matching if _has(own, key, value)]
            matching = self.matches[so_far]
        found = [run for run, _ in matching]
        if (differing := _differing([settings for _, settings in matching])) and _ambiguous(found):
            found = found if self.own is None else self._of_the_studies(found)
            if _ambiguous(found):
                raise ValueError(f"runs of {asked} differ in {shorten(differing)} too")
        results = [(run, metric(run) if callable(metric) else run.values.get(metric)) for run in found]
        lacking = [run.identity for run, value in results if value is None or math.isnan(value)]
        if lacking and not callable(metric):
            raise ValueError(f"runs of {asked} have no {metric}, probably because they diverged: {shorten(lacking)}")
        measured = [(int(run.values.get("seed") or 0), float(value)) for run, value in results if value is not None]
        values = dict(measured)
        if len(values) < len(measured):
            raise ValueError(f"several runs of one seed match {asked}: {', '.join(run.identity for run in found)}")
        if len(values) < seeds or not values:
            raise MissingRunsError(f"{len(values)} of {seeds} seeds of {asked}")
        self.used += found
        return Values(values)

    @cached_property
    def _kinds(self) -> dict[str, str]:
        return {} if self.own is None else {run.identity: _content(run) for run in self.own()}

    def _of_the_studies(self, runs: Sequence[Run]) -> list[Run]:
        """Keep the runs that have a study's settings. If two of them share a seed, keep the one that the study made."""
        kinds = {*self._kinds.values()}
        alike = [run for run in runs if _content(run) in kinds]
        counts = Counter(run.values.get("seed") for run in alike)
        return [run for run in alike if counts[run.values.get("seed")] == 1 or run.identity in self._kinds]


def _ambiguous(runs: Sequence[Run]) -> bool:
    """Return whether the runs differ in more than the seed, or share a seed."""
    return len({_content(run) for run in runs}) > 1 or len({run.values.get("seed") for run in runs}) < len(runs)


def _settings(run: Run) -> dict[str, Any] | None:
    """Return a run's settings, such as {"algorithm": "sgp", "algorithm.overlap": 1}, or None if unreadable."""
    try:
        return _parsed(path := RunFolder(run.folder).config_file, path.read_bytes())
    except OSError, ValueError, LookupError, TypeError, AttributeError:
        return None


@lru_cache(maxsize=4096)  # every claim of a paper reads the same runs; `text` keeps the cache up to date
def _parsed(path: Path, text: bytes) -> dict[str, Any]:
    config = configured.whole(path)
    return dotted(config) | config.choices | {"problem": config.problem.kind}


def _has(settings: dict[str, Any], key: str, value: Any) -> bool:
    """A run of an option that has gained a switch since then has it off."""
    if value is False and key not in settings:
        return settings.get(key.partition(".")[0]) not in (None, "none")
    return bool(settings.get(key) == value)


def _differing(runs: Sequence[dict[str, Any]]) -> list[str]:
    """Return the keys, except the seed, that affect results and differ between the runs."""
    keys = {key for run in runs[1:] for key in run | runs[0] if run.get(key) != runs[0].get(key)} - {"seed"}
    return sorted(key for key in keys if not (is_outside(key) or any(isinstance(run.get(key), dict) for run in runs)))


def _content(run: Run) -> str:
    """Return the settings that determine a run's identity, except the seed, as JSON."""
    try:
        return json.dumps(content(configured.whole(RunFolder(run.folder).config_file)) | {"seed": None}, sort_keys=True)
    except ValueError, LookupError, TypeError, AttributeError:  # the file is incomplete
        return run.identity
