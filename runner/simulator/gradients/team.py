"""Who asks a backend for gradients, and on which mini-batches."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from itertools import groupby, pairwise, starmap
from typing import Any, NamedTuple

import torch

from distsgd.core.member import Buffers
from distsgd.runner.data.dataset import Batch, Batches, side_by_side, together
from distsgd.runner.problems.problem import copied
from distsgd.runner.simulator.gradients.layers.passes import Key
from distsgd.runner.simulator.gradients.replicas import Replicas

Draws = int | Sequence[int]
"""The number of each process's mini-batch. A single number is for whole workers that take their own batches."""


class Process(NamedTuple):
    """One simulated GPU of a run."""

    replicas: Replicas
    rank: int
    batches: Batches
    owner: tuple[int, int]  # of the batches: a worker, and a local rank in it

    @property
    def buffers(self) -> Buffers:
        return self.replicas.buffers[self.rank] if self.replicas.buffers else {}


class Team:
    """Distinct processes that get their gradients in one call. Each `lanes` of them share a row of the iterates."""

    def __init__(self, processes: Sequence[Process], lanes: int = 1) -> None:
        self.processes, self.lanes = processes, lanes

    def batches(self, draws: Draws) -> Batch:
        """Return the mini-batches of all processes: inputs (k, B, ...) and targets (k, B, ...)."""
        if isinstance(draws, int):
            return self._side_by_side(draws)
        return together([each.batches for each in self.processes], draws)

    @cached_property
    def _side_by_side(self) -> Callable[[int], Batch]:
        runs = groupby(self.processes, lambda each: each.replicas)
        return side_by_side([[each.batches for each in run] for _, run in runs])

    def by_size(self, draws: Draws) -> list[tuple[slice, Team, Draws]]:
        """Cut the team where the size of its mini-batches changes. Return each part's rows, team and draws."""
        size_at = self.processes[0].replicas.size_at
        if size_at is None or isinstance(draws, int):
            return [(slice(None), self, draws)]
        sizes = [size_at(each.rank, draw) for each, draw in zip(self.processes, draws, strict=True)]
        cuts = [0, *(row for row in range(1, len(sizes)) if sizes[row] != sizes[row - 1]), len(sizes)]
        if len(cuts) == 2:
            return [(slice(None), self, draws)]
        vars(self).pop("joined_buffers", None)  # the parts take them over
        return [(rows, Team(self.processes[rows]), draws[rows]) for rows in starmap(slice, pairwise(cuts))]

    def keys(self, draws: Draws) -> Sequence[Key]:
        """Return what seeds each process's random numbers. The last number of a key is the draw."""
        return _Keys(self.processes, draws)

    @cached_property
    def joined_buffers(self) -> Buffers:
        """Each buffer with a row for each process. The processes' own become views of these."""
        every = [each.buffers for each in self.processes]
        joined = {name: torch.stack([each[name] for each in every]) for name in every[0]}
        for row, own in enumerate(every if joined else ()):
            own |= {name: buffers[row] for name, buffers in joined.items()}
        return joined

    @contextmanager
    def keeping_buffers(self) -> Iterator[None]:
        """Undo what the passes in this context do to the buffers."""
        before = [copied(each.buffers) for each in self.processes]
        yield
        for process, buffers in zip(self.processes, before, strict=True):
            for name, each in buffers.items():
                process.buffers[name].copy_(each)


@dataclass
class _Keys(Sequence[Key]):
    """The keys of a team, made on demand because most models draw nothing."""

    processes: Sequence[Process]
    draws: Draws

    def __len__(self) -> int:
        return len(self.processes)

    def __getitem__(self, row: Any) -> Any:
        process, draw = self.processes[row], self.draws if isinstance(self.draws, int) else self.draws[row]
        return process.replicas.problem.seed, (*process.owner, draw)
