"""A track that remembers its work, so that a repeated command is back where it stopped without delay.

The run folders hold the results. But finding a folder means composing its run, and admitting a candidate means
simulating it. On a busy machine, repeating that could take all of a short race's time.
"""

from collections.abc import Sequence
from dataclasses import astuple
from pathlib import Path

from distsgd.runner import version
from distsgd.runner.errors import ConfigError
from distsgd.runner.identity import identity
from distsgd.runner.planning.memory import Footprint
from distsgd.runner.planning.surviving import Hazard, Outlook
from distsgd.runner.racing.candidates import Candidate
from distsgd.runner.racing.ladder import Point
from distsgd.runner.racing.memo import Memo
from distsgd.runner.racing.task import Task
from distsgd.runner.racing.track import Heat, OutOfTimeError, Track, kind_of


class KeptTrack(Track):
    """After its deadline, it only returns what it knows."""

    def __init__(
        self, task: Task, seconds: float, hazard: Hazard | None = None, gpu_bytes: float | None = None
    ) -> None:
        super().__init__(task, seconds, hazard, gpu_bytes)
        subject = identity(task.config), sorted(task.typed), task.raced, hazard, gpu_bytes, version.full()
        self._memo = Memo(task.config.results_dir, subject)
        kept = self._memo.read()
        self.versions = kept.get("versions", {})
        if not self._is_current():
            kept, self.versions = {}, {}
        self.folders |= kept.get("folders", {})
        self._paces: dict[str, list[float] | str] = kept.get("paces", {})  # or why the candidate cannot run
        self._footprints |= {
            key: Footprint(*each[:5], frozen_bytes=sum(each[5:])) for key, each in kept.get("footprints", {}).items()
        }
        for key, each in kept.get("outlooks", {}).items():
            self._outlooks[key] = Outlook(**each)

    def _is_current(self) -> bool:
        """Return whether the journal is about today's versions of its methods."""
        try:
            return not self.changed(self.versions)
        except ConfigError:  # a method of an earlier command is gone
            return False

    def pace(self, candidate: Candidate) -> Point | None:
        if (key := kind_of(candidate)) not in self._paces:
            if self.left_s() <= 0:
                raise OutOfTimeError
            point = super().pace(candidate)
            self._paces[key] = self.problems[candidate] if point is None else [*point[:3]]
        if isinstance(known := self._paces[key], str):
            self.problems[candidate] = known
            return None
        return Point(known[0], known[1], known[2], float("nan"))

    def run(self, heats: Sequence[Heat], share: float = 1.0) -> None:
        for heat in heats:
            if heat not in self.results and (folder := self.folders.get(heat.key)):
                self._collect(heat, Path(folder), with_failure=self.left_s() <= 0)
        try:
            if self.left_s() > 0:
                super().run(heats, share)
        finally:
            self.keep()

    def keep(self) -> None:
        """Write down what is known. Why a candidate cannot run is left out, because an edit may mend that."""
        paces = {key: pace for key, pace in self._paces.items() if not isinstance(pace, str)}
        outlooks = {key: _finite(each) for key, each in self._outlooks.items()}
        footprints = {key: astuple(each) for key, each in self._footprints.items()}
        parts = {"folders": self.folders, "paces": paces, "footprints": footprints, "outlooks": outlooks}
        self._memo.write({**parts, "versions": self.versions})


def _finite(outlook: Outlook) -> dict[str, object]:
    """JSON has no infinity, which is the default of `lasts_s`."""
    return {key: value for key, value in outlook._asdict().items() if value != float("inf")}
