"""Replay the absences of a real run in the simulator."""

import tempfile
from collections.abc import Awaitable, Sequence
from pathlib import Path
from typing import Any
from unittest import mock

import torch
from configuring import configure

from distsgd.algorithms.worker import Group
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runtimes.attendance import Attendance
from distsgd.runner.simulator.events import simulation
from distsgd.runner.simulator.run import simulate


def replay(typed: Sequence[str], absences: Sequence[Sequence[int]]) -> dict[str, Any]:
    """Return the summary of a simulated run in which the workers miss the steps that absences.json lists."""
    config = configure(*typed, "launcher=simulated", "problem.batched=false")
    lag = config.algorithm["period"] if "eager" in config.algorithm else config.algorithm.get("overlap", 0)

    class Replayed(Attendance):
        voted_on = 0  # the step of a mean

        def _vote(self, group: Group, ahead: int = 0) -> Awaitable[Group]:
            self.voted_on = self._member.step + ahead
            vote = super()._vote(group, ahead)
            self.voted_on = 0
            return vote

        def _count(self, group: Group, step: int, votes: torch.Tensor) -> Group:
            present = super()._count(group, step, votes)
            quick = [who for who, before, last in absences if (before, last) == (step, step + lag)]
            if quick and self._returning:  # they have left and come back before this mean ends
                self._returning = min({*present.ranks} - {*quick}), [*self._returning[1], *quick]
            return present

        def _is_gone(self, rank: int) -> bool:  # the others admit a worker when a mean ends, `lag` steps after its vote
            late = 1 if rank == self._member.rank else -lag
            return any(who == rank and before < self.voted_on < last + late for who, before, last in absences)

    with tempfile.TemporaryDirectory() as folder, mock.patch.object(simulation, "Attendance", Replayed):
        simulate(config, Path(folder), torch.device("cpu"))
        return RunFolder(Path(folder)).summary() or {}
