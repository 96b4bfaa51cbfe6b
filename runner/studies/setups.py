"""Find a user's runs of a study on their cluster, also if they have changed its settings.

Few people have the paper's machines, so they type changes such as `gpus_per_node=4 nodes=2,4`. Runs with the same
changes form a *setup*, and no table or verdict mixes two setups. Only config.yaml decides where a run belongs, so the
runs may come from another machine, an archive or an earlier release.
"""

import contextlib
import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any

from distsgd.errors import as_typed
from distsgd.runner.report.unfinished import NOT_STARTED
from distsgd.runner.request import catalogue
from distsgd.runner.request.compose import compose_built_in
from distsgd.runner.request.request import ComposedRun, Request, Setting
from distsgd.runner.runs import configured
from distsgd.runner.runs.files import read_json
from distsgd.runner.runs.finding import of_preset
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.run import Run
from distsgd.runner.settings import identity
from distsgd.runner.settings.config import follows_rule
from distsgd.runner.settings.schema import Settings
from distsgd.runner.studies.deviations import LENGTH, deviations_of, other_data
from distsgd.runner.studies.missing import MissingRun

Values = dict[str, Any]  # by dotted key; a key that has its default is absent, or has the value `...`
NOT_COMPARED = {"nodes", "seed", "backend", "code", "corrections"}  # the last three may depend on the method
NOT_REPEATED = {"experiment", "algorithm", "nodes", "seed", "rerun", "results_dir"}


@dataclass(eq=False)
class Entry:
    """The configuration and the command line of a run, which a study lists or a user has made."""

    config: Settings
    line: Request = field(default_factory=Request)

    @cached_property
    def settings(self) -> Values:
        """The settings that determine its results, without those that follow from others."""
        config = self.config
        skipped = NOT_COMPARED | identity.following_from_steps(config)
        if follows_rule(config) and "optimizer.lr" not in config.typed:
            skipped.add("optimizer.lr")
        if not config.launcher.has_cluster:
            skipped.add("launcher")
        if config.device != "cpu":
            skipped.add("device")
        return {key: value for key, value in identity.flat(identity.content(config)) if key not in skipped}

    def changes_from(self, other: "Entry") -> Values:
        mine = {key: self.settings.get(key, ...) for key in self.settings | other.settings}
        return {key: value for key, value in mine.items() if value != other.settings.get(key, ...)}

    def with_changes(self, changes: Values) -> Values:
        return {key: value for key, value in (self.settings | changes).items() if value is not ...}

    def comparable(self, others: Iterable["Entry"]) -> list["Entry"]:
        """Return those with the same method and number of nodes."""
        method = self.config.choices["algorithm"]
        same_method = [each for each in others if each.config.choices["algorithm"] == method]
        return [each for each in same_method if each.config.nodes == self.config.nodes]


@dataclass
class Setup:
    """The runs of a study that a user has made with the same changes."""

    changes: Values
    runs: list[Run]  # the finished ones
    configs: list[Settings]  # of these runs
    missing: list[MissingRun]
    added: Request  # what the user has added to the study's command, except nodes and seeds

    @property
    def rank(self) -> tuple[bool, bool, bool, int, int]:
        """A sort key. Setups with results come first, then started ones; the closer to the paper, the sooner."""
        is_started = bool(self.runs) or any(run.status != NOT_STARTED for run in self.missing)
        return not self.runs, not is_started, not self.has_papers_task, len(self.typed_changes), -len(self.runs)

    @property
    def typed_changes(self) -> Values:
        """The changes without the fingerprint of the user's files."""
        return {key: value for key, value in self.changes.items() if key not in identity.PROVENANCE}

    @property
    def has_papers_task(self) -> bool:
        return self.changes.keys().isdisjoint(["model.", "model._target_", "dataset."]) and not other_data(self.runs)

    def deviations(self, study: catalogue.Study) -> list[str]:
        return [*deviations_of(study, self.configs), *other_data(self.runs)]


class ClusterRuns:
    """All runs that a user has of one paper at one scale. `only_real` leaves out simulated and emulated ones."""

    def __init__(self, paper: str, scale: str, places: Sequence[Path], only_real: bool = False) -> None:
        self.paper = paper
        self.scale = scale
        self.runs: dict[Entry, Run] = {}
        found, self.problems = of_preset(f"{paper}/{scale}", places)
        for run in found.values():
            path = RunFolder(run.folder).config_file
            try:
                entry = Entry(configured.whole(path))
                if entry.settings and not (only_real and entry.config.launcher.has_cluster):
                    self.runs[entry] = run
            except configured.UNREADABLE:
                self.problems.append(f"skipped {path}: cannot be read")

    def of_study(self, study: catalogue.Study) -> list[Setup]:
        *made, empty = self.setups(compose_built_in(study.commands(self.scale)))
        return made or [empty]

    def usual_settings(self) -> Request:
        """Return what the user types to run the paper's model and data, such as the data's folder."""
        setups = [each for study in self._studies for each in self.of_study(study)] if self.runs else []
        fitting = sorted((each for each in setups if each.has_papers_task), key=lambda each: each.rank)
        return fitting[0].added.without(*LENGTH) if fitting else Request()

    def setups(self, cells: Sequence[ComposedRun]) -> list[Setup]:
        """Return the setups of the runs `cells`, in the order of their `rank`.

        The last one is the paper's own without any run.
        """
        listed = [Entry(*cell) for cell in cells]
        possible = [*listed, *self._on_other_sizes(listed)]
        distinct = {repr(sorted(changes.items())): changes for changes in self._changes(possible)}
        members = [(changes, self._members(possible, changes)) for changes in sorted(distinct.values(), key=len)]
        setups = []
        for number, (changes, own) in enumerate(members):
            is_part = any(own.keys() < other.keys() for _, other in members)
            is_repeated = any(own.keys() == other.keys() for _, other in members[:number])
            if not (is_part or is_repeated):
                setups.append(self._setup(changes, own, listed, possible))
        setups.sort(key=lambda setup: setup.rank)
        return [*setups, self._setup({}, {}, listed, possible)]

    @cached_property
    def _studies(self) -> list[catalogue.Study]:
        return [study for study in catalogue.of_paper(self.paper) if self.scale in study.lines]

    @cached_property
    def _of_all_studies(self) -> list[list[Entry]]:
        return [[Entry(*cell) for cell in compose_built_in(study.commands(self.scale))] for study in self._studies]

    @cached_property
    def _fewest_changes(self) -> dict[Entry, int]:
        """For each run, the number of its changes from the most similar run of any study."""
        every = [each for listed in self._of_all_studies for each in (*listed, *self._on_other_sizes(listed))]
        counts = {run: [len(run.changes_from(each)) for each in run.comparable(every)] for run in self.runs}
        return {run: min(each, default=0) for run, each in counts.items()}

    def _on_other_sizes(self, listed: Sequence[Entry]) -> list[Entry]:
        """Compose the listed runs for the user's other numbers of nodes, because a setting may depend on that."""
        sizes = sorted(_sizes(self.runs) - _sizes(listed))
        lines = dict.fromkeys(each.line.without("nodes") for each in listed)
        resized = [line.with_values({"nodes": nodes}) for line in lines for nodes in sizes]
        return [Entry(*cell) for cell in compose_built_in(resized)]

    def _changes(self, possible: Sequence[Entry]) -> Iterable[Values]:
        """Yield what the user may have changed. A run that is closer to another study's belongs to that one."""
        for run in self.runs:
            for each in run.comparable(possible):
                if len(changes := run.changes_from(each)) <= self._fewest_changes[run]:
                    yield changes

    def _members(self, possible: Sequence[Entry], changes: Values) -> dict[Entry, Entry]:
        """Return the runs that have exactly these changes, each with its counterpart in the study."""
        pairs = ((run, each) for run in self.runs for each in run.comparable(possible))
        return {run: each for run, each in pairs if each.with_changes(changes) == run.settings}

    def _setup(self, changes: Values, members: dict[Entry, Entry], listed: list[Entry], possible: list[Entry]) -> Setup:
        sizes = self._shown_sizes(_sizes(listed), [run.config.nodes for run in members])
        shown = [run for run in members if run.config.nodes in sizes]
        finished = [run for run in shown if self.runs[run].summary is not None]
        missing = self._missing([each for each in possible if each.config.nodes in sizes], shown, changes)
        added = _typed(self.runs[shown[0]], members[shown[0]], changes) if shown else Request()
        return Setup(changes, [self.runs[run] for run in finished], [run.config for run in finished], missing, added)

    def _shown_sizes(self, listed: set[int], present: list[int]) -> set[int]:
        """Return the study's numbers of nodes, and one of the user's in place of each that has no run.

        A study of several sizes also shows all that the paper does not have.
        """
        others = sorted({*present} - listed, key=lambda nodes: (present.count(nodes), nodes), reverse=True)
        sizes = listed | {*others[: len(listed - {*present})]}
        if others and len(listed) > 1:
            sizes |= {*others}.difference(*map(_sizes, self._of_all_studies))
        return sizes

    def _missing(self, wanted: list[Entry], runs: list[Entry], changes: Values) -> list[MissingRun]:
        """Return the wanted runs that have not finished. A run with another seed stands in for one never started."""
        kinds: dict[str, dict[int, Entry]] = {}
        for each in wanted:
            kind = repr([each.config.nodes, sorted(each.with_changes(changes).items())])
            kinds.setdefault(kind, {})[each.config.seed] = each
        missing = []
        for by_seed in kinds.values():
            first, *_ = by_seed.values()
            made = [run for run in first.comparable(runs) if run.settings == first.with_changes(changes)]
            unfinished = [run for run in made if self.runs[run].summary is None]
            missing += [MissingRun(run.config, first.line, self.runs[run].status, self.runs[run]) for run in unfinished]
            absent = [each for seed, each in by_seed.items() if all(run.config.seed != seed for run in made)]
            needed = max(0, len(by_seed) - len(made))
            missing += [MissingRun(each.config, each.line, NOT_STARTED) for each in absent[:needed]]
        return missing


def _sizes(entries: Iterable[Entry]) -> set[int]:
    return {each.config.nodes for each in entries}


def _typed(run: Run, counterpart: Entry, changes: Values) -> Request:
    """Return what the user has added to a run's line. An archive has no record of them, only the changes."""
    files = RunFolder(run.folder)
    with contextlib.suppress(OSError, ValueError):
        added = Request.of(files.overrides()).keeping(lambda each: each not in counterpart.line or each.key in changes)
        command = Request.of(shlex.split((read_json(files.environment_file) or {}).get("command", "")))
        return added.without(*NOT_REPEATED) + Request(folders=command.folders)
    known = {key: value for key, value in changes.items() if value is not ... and key not in identity.PROVENANCE}
    return Request(tuple(Setting(key.rstrip("."), as_typed(value)) for key, value in known.items()))
