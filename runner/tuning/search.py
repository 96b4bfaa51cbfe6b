"""One search: the runs that differ only in their seeds get one rate, which trials with other seeds choose."""

import math
from collections.abc import Iterable, Sequence
from pathlib import Path

from distsgd.runner.configuration.resolve import classes_of
from distsgd.runner.plan.planned_run import PlannedRun
from distsgd.runner.request.request import Request
from distsgd.runner.runs.folder import RunFolder, run_folder
from distsgd.runner.runs.metrics import duration
from distsgd.runner.runs.run import Run
from distsgd.runner.settings.config import select
from distsgd.runner.settings.identity import UNKNOWN
from distsgd.runner.settings.schema import Config
from distsgd.runner.tuning.grid import Grid, nearest_on_grid
from distsgd.runner.tuning.outcomes import COST_KEYS, DIVERGED, Criterion, Outcome, best_of, mean_of


class Search:
    """The state of the search for one combination of settings. `cells` are its final runs, at a provisional rate."""

    def __init__(self, cells: list[PlannedRun]) -> None:
        self.cells = cells
        self.config, self.settings = cells[0]
        settings = self.config.tuning
        self.key = str(settings.key)
        self.seeds = [self.config.seed] if settings.seeds == "same" else [*settings.seeds]
        by = (self.config.judged_by or "top1") if settings.by == "score" else settings.by
        by = "loss" if by == "train_loss" and self.config.is_analytic else by
        self.criterion = Criterion(by, settings.target, classes_of(self.config))
        start = settings.start or nearest_on_grid(select(self.config, self.key), settings.factor)
        self.grid = Grid(start, settings.factor, settings.refine, settings.most_rates)
        self.outcomes: dict[float, Outcome] = {}
        self.errors: dict[float, str] = {}  # of the rates at which the method has raised
        self._rounds = self.grid.rounds(self.outcomes)
        self.rates = next(self._rounds)  # of this round; empty once the search has ended

    @property
    def most_trials(self) -> int:
        return (self.grid.most_rates + 2 * self.grid.refine) * len(self.seeds)

    @property
    def best(self) -> float | None:
        """The chosen rate, or None if the search has not ended or all rates have diverged."""
        if self.rates or self.outcomes[best_of(self.outcomes)].has_diverged:
            return None
        return best_of(self.outcomes)

    @property
    def values(self) -> dict[float, float]:
        """The criterion's value at each rate that was tried."""
        return {rate: self.criterion.value(outcome) for rate, outcome in self.outcomes.items()}

    def trials(self) -> list[Request]:
        """Return the command lines of this round."""
        config = self.config
        values: dict[str, object] = {"tuning.key": self.key, "tuning.trial": "true"}
        values |= {"evaluation.stop_diverged": "true", "save_model": "false"}
        if not config.tuning.wait:
            values["tuning.wait"] = "false"
        if not config.is_analytic:
            values["evaluation.validation"] = config.tuning.validation
        if config.evaluated_model != "workers":  # nobody reads the scores of the workers' own models
            values["evaluation.own"] = "end"
        if self.criterion.by in COST_KEYS:
            values["evaluation.stop_at"] = self.criterion.target
        elif config.evaluation.stop_at is not None:  # or all good rates would end with the same score
            values["evaluation.stop_at"] = "null"
        line = self.settings.keeping(lambda each: each.group != "tuning").with_values(values)
        return [line.with_values({self.key: rate, "seed": seed}) for rate in self.rates for seed in self.seeds]

    def record(self, runs: Sequence[Run]) -> None:
        """Take the runs of `trials` in the same order, and go on. Each has finished, or its method has raised."""
        remaining = iter(runs)
        for rate in self.rates:
            own = [next(remaining) for _ in self.seeds]
            if errors := [error for run in own if (error := RunFolder(run.folder).raised())]:
                self.errors[rate] = errors[0].partition("\n")[0]
            self.outcomes[rate] = DIVERGED if errors else mean_of([*map(self.criterion.of, own)])
        self.rates = next(self._rounds, [])

    def final(self, settings: Request) -> Request:
        """Return the command line of a final run."""
        return settings.with_values({self.key: self.best, "tuning.key": self.key})

    @property
    def label(self) -> str:
        """The criterion, as the label of an axis."""
        data = "" if self.config.is_analytic else "validation "
        labels = {"top1": f"{data}top-1 (%)", "loss": f"{data}loss", "train_loss": "training loss"}
        if self.criterion.by in labels:
            return labels[self.criterion.by]
        score = "loss" if self.config.judged_by == "loss" else "top-1"
        return (
            f"{'steps' if self.criterion.by == 'steps' else 'seconds'} to a {data}{score} of {self.criterion.target:g}"
        )

    def verdict(self) -> str:
        """Say what the search has found, at which rates the method has raised, and what to do if that is doubtful."""
        if not self.errors:
            return self._finding()
        rates, error = ", ".join(f"{rate:g}" for rate in sorted(self.errors)), self.errors[min(self.errors)]
        if len(self.errors) == len(self.outcomes):
            remedy = "correct the method, set a smaller tuning.start, or try again with rerun=true"
            return f"it raised an error at every rate ({rates}), so it has no final runs: {error}; {remedy}"
        return f"{self._finding()}. It raised an error at {rates}, which counts as diverged: {error}"

    def _finding(self) -> str:
        tried = f"{len(self.outcomes)} rates from {min(self.outcomes):g} to {max(self.outcomes):g}"
        if (best := self.best) is None:
            return f"all {tried} diverged, so it has no final runs; set a smaller tuning.start"
        outcome = self.outcomes[best]
        found = f"{self.key}={best:g} is the best of {tried}"
        more = "set tuning.start nearer to a good rate, or raise tuning.most_rates"
        if outcome.cost == math.inf:
            return f"{found} by its last loss. Warning: none reached the target; train longer, or set an easier one"
        if not outcome.has_learnt:
            return f"{found}. Warning: none did much better than guessing; train longer, or {more}"
        if best in (min(self.outcomes), max(self.outcomes)):
            return f"{found}. Warning: it is at their edge; {more}"
        return f"{found} ({self._written(outcome)})"

    def _written(self, outcome: Outcome) -> str:
        value = self.criterion.value(outcome)
        if self.criterion.by in COST_KEYS:
            return duration(value) if self.criterion.by == "time" else f"{value:g} steps"
        return f"{self.label.removesuffix(' (%)')} {value:.4g}{' %' if self.criterion.by == 'top1' else ''}"


def searches_of(cells: Iterable[PlannedRun]) -> list[Search]:
    """Return one search for each set of runs that differ only in their seeds."""
    groups: dict[Path, list[PlannedRun]] = {}
    for cell in cells:
        groups.setdefault(_combination(cell.config), []).append(cell)
    return [*map(Search, groups.values())]


def _combination(config: Config) -> Path:
    any_seed = {"seed": 0, "split_fingerprint": UNKNOWN}  # a split may depend on the seed
    return run_folder(config if config.tuning.seeds == "same" else config | any_seed)
