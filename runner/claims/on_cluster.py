"""Apply a claim's test to the user's real runs. Their cluster is one more system, so the test stays the same."""

import shlex
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from distsgd.runner.claims.answers import Answer
from distsgd.runner.claims.evidence import SEEDS, Evidence, Measure, Values
from distsgd.runner.configuration.compose import compose_built_in
from distsgd.runner.configuration.typed import key_of
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.order import shorten
from distsgd.runner.runs.run import Run
from distsgd.runner.studies import catalogue
from distsgd.runner.studies.deviations import machines_of
from distsgd.runner.studies.flags import split_flags
from distsgd.runner.studies.setups import ClusterRuns, Setup

LABEL = "your cluster"
SELECTING = ("algorithm", "topology", "sampling", "nodes")
"""The conditions that tell the runs of one setup apart. All others describe a simulated cluster or its small task."""


@dataclass(frozen=True)
class RealRuns:
    """The real runs that can decide a claim."""

    lines: Sequence[str] = ()  # words for run-experiment; each line suffices, and the first is the cheapest
    function: Callable[[Evidence], Iterable[Answer]] | None = None  # if the simulation's test does not fit
    why_none: str = ""


class RealEvidence(Evidence):
    """The finished runs of one setup. One seed suffices for a time, because it is a mean over many steps."""

    def from_seed(self, first: int) -> Evidence:
        return self  # real runs have no pilots

    def measured(self, metric: str | Measure, *, seeds: int = SEEDS, **conditions: Any) -> Values:
        fewest = 1 if conditions.get("problem") == "none" else seeds
        selecting = {key: value for key, value in conditions.items() if key.startswith(SELECTING)}
        return replace(super().measured(metric, seeds=fewest, **selecting), fewest=fewest)

    def under(self, cost: str) -> Evidence:
        return self


@dataclass
class Candidate:
    """A setup that may decide a claim, with the command line that makes its runs."""

    study: catalogue.Study
    scale: str
    line: list[str]
    sizes: set[int]  # the numbers of nodes in that line
    setup: Setup

    @property
    def command(self) -> list[str]:
        words, flags = split_flags(self.line)
        added = [word for word in self.setup.words if key_of(word) not in map(key_of, words)]
        conditions = [each for each in flags.where if key_of(each) not in map(key_of, added)]
        return ["run-experiment", *words, *added, *(word for each in conditions for word in ("--where", each))]

    @property
    def is_rehearsal(self) -> bool:
        """Whether it has another model or dataset, and none of the sizes that the claim needs."""
        return not self.setup.has_papers_task and self.sizes.isdisjoint(each.nodes for each in self.setup.configs)

    def basis(self, used: Sequence[Run], seeds: int) -> str:
        """Say what a verdict rests on."""
        runs = [*{run.folder: run.values for run in used}.values()]
        tasks = shorten(sorted({*map(_task, runs)}))
        parts = [f"{len(runs)} of your real runs at scale={self.scale}", tasks, *machines_of(used)]
        parts.append(f"{seeds} seeds" if seeds >= SEEDS else f"fewer than {SEEDS} seeds, so no confidence interval")
        deviations = ", ".join(self.setup.deviations(self.study))
        ending = f"they differ from the paper in {deviations}" if deviations else "they have the paper's settings"
        return f"{', '.join(filter(None, parts))}; {ending}"


def _task(run: Row) -> str:
    files = f" from {run['data']}" if run.get("data") else ""
    return f"{run.get('model')} on {run.get('dataset')}{files}"


def candidates(needed: RealRuns, read: Callable[[str, str], ClusterRuns]) -> list[Candidate]:
    """Return the setups that may decide a claim, the closest to the paper first, and whole trainings before short ones.

    `read` takes a paper and a scale.
    """
    found = [each for line in needed.lines for each in _of_line(shlex.split(line), read)]
    return sorted(found, key=lambda each: (*each.setup.rank[:-1], bool(each.setup.runs) and each.scale == "timing"))


def _of_line(line: list[str], read: Callable[[str, str], ClusterRuns]) -> Iterator[Candidate]:
    words, flags = split_flags(line)
    studies = catalogue.asked(words)
    cells = flags.select(
        compose_built_in([each for study, scale in studies for each in catalogue.expand(study, scale, words)])
    )
    first, scale = studies[0]
    lines = [shlex.join(each) for study, _ in studies for each in study.whole_lines("paper")]
    study = replace(first, lines={"paper": lines}, common={})  # all of them as one
    for setup in read(study.paper, scale).setups(cells):
        if not (setup.words or setup.runs):
            usual = read(study.paper, "paper").usual_words() or read(study.paper, "timing").usual_words()
            setup.words = usual or ["dataset.root=/path/to/data"]
        yield Candidate(study, scale, line, {config.nodes for config, _ in cells}, setup)
