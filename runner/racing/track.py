"""Makes the runs of a race within a time limit. They are ordinary runs, so a finished one is never made twice."""

import contextlib
import math
import signal
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

import torch
from rich.console import Console

from distsgd.runner.configuration.compose import compose_all
from distsgd.runner.configuration.resolve import resolve
from distsgd.runner.configuration.same_version import require_same, version_error
from distsgd.runner.errors import ConfigError, DistsgdError, InterruptedRunError
from distsgd.runner.identity import identity
from distsgd.runner.launchers.launch import Sweep, raising_on_signals
from distsgd.runner.launchers.planned_runs import PlannedRun
from distsgd.runner.launchers.progress import bars
from distsgd.runner.launchers.virtual import SideBySide
from distsgd.runner.planning import memory
from distsgd.runner.planning.clock import Asked, with_bandwidth
from distsgd.runner.planning.jobs import job_of
from distsgd.runner.planning.surviving import Hazard, Outlook, better, restarting
from distsgd.runner.racing.candidates import PERIOD, Candidate
from distsgd.runner.racing.ladder import Point
from distsgd.runner.racing.task import Task, composed
from distsgd.runner.runs.folder import RunFolder, run_folder
from distsgd.runner.runs.run import damage, own_scores
from distsgd.runner.schema import Cell, Config
from distsgd.runner.training.lessons import Lesson
from distsgd.runner.training.simulation import Simulation

LONGEST_ALARM_S = 1e8  # the system's timer refuses much longer times


class OutOfTimeError(Exception):
    """The race needs something for which no time is left."""


class Heat(NamedTuple):
    """One run of a race."""

    candidate: Candidate
    steps: int
    seed: int = 0

    @property
    def key(self) -> str:
        return f"{kind_of(self.candidate)}|{self.candidate.lr:.6g}|{self.steps}|{self.seed}"


class Track:
    def __init__(
        self, task: Task, seconds: float, hazard: Hazard | None = None, gpu_bytes: float | None = None
    ) -> None:
        self.task, self.begun_s, self.seconds, self.hazard = task, time.monotonic(), seconds, hazard
        self.gpu_bytes = gpu_bytes
        self._footprints: dict[str, memory.Footprint] = {}
        self._outlooks: dict[str, Outlook] = {}
        self.folders: dict[str, str] = {}  # by `Heat.key`
        self.versions: dict[str, tuple[list[str], str]] = {}  # the line and the identity of each method's first run
        self.results: dict[Heat, Point] = {}
        self.problems: dict[Candidate, str] = {}  # why a candidate cannot run
        self.skipped: set[Heat] = set()  # for lack of time
        self.has_advanced = False  # whether a run has finished that no earlier command had made
        self.on_result: Callable[[], None] = lambda: None

    def left_s(self, share: float = 1.0) -> float:
        """Return the seconds until this share of the time is used."""
        return self.begun_s + share * self.seconds - time.monotonic()

    def pace(self, candidate: Candidate) -> Point | None:
        """Return the time and the bytes of one step, without training. Return None if the candidate cannot run."""
        try:
            step = _pace(self._short_run(candidate))
        except DistsgdError as error:
            self.problems[candidate] = str(error)
            return None
        return step._replace(seconds=step.seconds / candidate.parts, bytes_sent=step.bytes_sent / candidate.parts)

    def outlook(self, candidate: Candidate) -> Outlook | None:
        """Return the candidate's better strategy under failures, or None if the race has none."""
        key = kind_of(candidate)
        if self.hazard and key not in self._outlooks:
            config = self._short_run(candidate)
            step = {"seconds_per_gradient": config.cost["seconds_per_gradient"]}
            asked = Asked(config | {"cost": self.task.config.cost | step})  # with the size of the user's model
            job = job_of(asked, lambda bandwidth: _pace(config, bandwidth).seconds)
            strategies = better(job, self.hazard), restarting(job, self.hazard)
            chosen = memory.within(*strategies, self._footprint(candidate), self.gpu_bytes)
            self._outlooks[key], self._footprints[key] = chosen
        return self._outlooks.get(key)

    def footprint(self, candidate: Candidate) -> memory.Footprint:
        """Return the candidate's memory with the user's model, and with its strategy for failures."""
        self.outlook(candidate)
        return self._footprint(candidate)

    def _footprint(self, candidate: Candidate) -> memory.Footprint:
        if (key := kind_of(candidate)) not in self._footprints:
            real = {"cost": self.task.config.cost, "offload": composed(self.task.typed).offload}
            footprint = memory.footprint(self._short_run(candidate) | real)
            self._footprints[key] = footprint.accumulating() if candidate.parts > 1 else footprint
        return self._footprints[key]

    def fits(self, candidate: Candidate) -> bool:
        """Return whether the candidate fits into a GPU, if need be with offload. If nothing fits, all may race."""
        return self.gpu_bytes is None or bool(self.none_fits) or self.footprint(candidate).fits(self.gpu_bytes)

    def needs_offload(self, candidate: Candidate) -> bool:
        """Return whether the candidate fits into a GPU only with offload."""
        return self.gpu_bytes is not None and self.footprint(candidate).fit(self.gpu_bytes) == memory.WITH_OFFLOAD

    @cached_property
    def none_fits(self) -> str | None:
        """A warning if even one machine's training is too large for a GPU."""
        if self.gpu_bytes is None:
            return None
        least = min(self.footprint(each).offloaded_bytes for each in self.task.optimizers())
        return memory.none_fits(least, self.gpu_bytes) if least > self.gpu_bytes else None

    def _short_run(self, candidate: Candidate) -> Config:
        [(config, _)] = self._cells([Heat(candidate, 2 * max(8, candidate.get(PERIOD) or 0))])
        return config

    def run(self, heats: Sequence[Heat], share: float = 1.0) -> None:
        """Add these runs to `results`, in order. Start none once this share of the time is used."""
        heats = [heat for heat in dict.fromkeys(heats) if heat not in self.results]
        if not heats:
            return
        cells = dict(zip(heats, self._cells(heats), strict=True))
        self._require_one_version({*map(_family, heats)})
        folders = {heat: run_folder(config) for heat, (config, _) in cells.items()}
        by_folder = {folder: heat for heat, folder in folders.items()}
        self.folders |= {heat.key: str(folder) for heat, folder in folders.items()}
        for heat in heats:
            self.outlook(heat.candidate)  # now, because the sweep's threads must not compose

        def ended(folder: Path) -> None:
            if self._collect(by_folder[folder], folder):
                self.has_advanced = True
                self.on_result()
            elif (run := RunFolder(folder)).status() == "failed" and not run.raised():
                cause = str(run.state().get("reason")).partition("\n")[0]
                problem = f"has failed, and not through its method, so the race cannot go on: {cause}"
                raise ConfigError(folder, ..., problem, "remove the cause, and the same command continues the race")

        if missing := [cells[heat] for heat in heats if not self._collect(heat, folders[heat])]:
            sweep = _QuietSweep(missing, lambda: self.left_s(share) > 0, ended)
            with raising_on_signals(), _stopping_after(self.left_s()):
                sweep.run_together(missing)
        for heat in heats:
            if heat not in self.results:
                self._collect(heat, folders[heat], with_failure=True)
        self.skipped = {*self.skipped, *heats} - {*self.results}

    def _cells(self, heats: Sequence[Heat]) -> list[Cell]:
        lines = [self.task.line(*heat) for heat in heats]
        cells = _resolved(lines)
        for heat, line, (config, _) in zip(heats, lines, cells, strict=True):
            self.versions.setdefault(_family(heat), (line, identity(config)))
        return cells

    def _require_one_version(self, families: Iterable[str]) -> None:
        """Stop if the files of the task, or of these methods, have changed since their first run."""
        require_same(self.task.config, resolve(composed(self.task.raced)))
        if changed := self.changed(families):
            raise version_error(changed[0].partition("|")[0], "its code, its graph or an option file")

    def changed(self, families: Iterable[str]) -> list[str]:
        """Return those of the `versions` whose line gives another run now."""
        known = {family: self.versions[family] for family in sorted(families)}
        now = _resolved([line for line, _ in known.values()])
        return [name for name, (config, _) in zip(known, now, strict=True) if identity(config) != known[name][1]]

    def _collect(self, heat: Heat, folder: Path, with_failure: bool = False) -> bool:
        """Read a finished run, and return whether there is one. `with_failure`, one that raised has diverged."""
        if (summary := RunFolder(folder).summary()) is None or damage(folder):
            if with_failure and RunFolder(folder).raised():
                self.problems[heat.candidate] = f"failed; see `experiments logs {folder.name}`"
                self.results[heat] = Point(heat.steps, math.inf, 0, math.inf)
            return False
        share = outlook.share if (outlook := self.outlook(heat.candidate)) else 1.0  # what failures leave
        loss = own_scores(summary)["loss"] if summary["diverged_at"] is None else None
        seconds, sent = summary["training_time_s"] / share, summary["bytes_sent"]
        self.results[heat] = Point(heat.steps, seconds, sent, math.inf if loss is None else loss)
        return True


def kind_of(candidate: Candidate) -> str:
    """Return all that describes a candidate, except its learning rate."""
    return "|".join([candidate.method, candidate.optimizer, repr(candidate.settings)])


def _family(heat: Heat) -> str:
    """Name the options that a run is made of. Runs of one family differ only in numbers."""
    return f"{heat.candidate.method}|{heat.candidate.optimizer}|{heat.candidate.get('compression')}"


def _resolved(lines: list[list[str]]) -> list[Cell]:
    return [(resolve(config), typed) for [(config, typed)] in compose_all(lines)]


def _pace(config: Config, bandwidth: float | None = None) -> Point:
    if bandwidth is not None:
        config = config | {"cluster": with_bandwidth(config.cluster, bandwidth)}
    with closing(Simulation(config, torch.device("cpu"))) as simulation:
        simulation.learn_from(Lesson([], []))
        simulation.run(lambda worker, x: None)
    workers = simulation.cluster.workers
    sent, steps = sum(worker.breakdown.bytes_sent for worker in workers) / config.workers, workers[0].draws
    return Point(1, simulation.cluster.engine.now / steps, sent / steps, math.nan)


class _QuietSweep(Sweep):
    def __init__(self, cells: list[Cell], has_time: Callable[[], bool], ended: Callable[[Path], object]) -> None:
        console = Console(quiet=True, force_terminal=False)
        super().__init__(cells, console, bars(console, 0))
        self.has_time, self.ended = has_time, ended

    def _simulate(self, stack: list[PlannedRun], processes: SideBySide) -> list[PlannedRun]:
        if not self.has_time():
            return []
        unfinished = super()._simulate(stack, processes)
        for run in stack:
            self.ended(run.folder)
        return unfinished


@contextlib.contextmanager
def _stopping_after(seconds: float) -> Iterator[None]:
    def stop(number: int, _: object) -> None:
        raise InterruptedRunError(number, "the race ran out of time")

    handler = signal.signal(signal.SIGALRM, stop)
    try:
        signal.setitimer(signal.ITIMER_REAL, min(max(seconds, 0), LONGEST_ALARM_S))  # 0: no alarm, but no run starts
        yield
    except InterruptedRunError as error:
        if error.number != signal.SIGALRM:
            raise
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, handler)
