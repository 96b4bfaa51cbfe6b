"""The backend that replays CUDA graphs."""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, cycle, groupby, islice
from weakref import WeakKeyDictionary

import torch
from torch import Tensor

from distsgd.core.member import Buffers
from distsgd.runner.data.dataset import Batch
from distsgd.runner.simulator.gradients.backend import Backend, Samples, Vectors
from distsgd.runner.simulator.gradients.graphs.passes import ScoringPass, TrainingPasses, probe_training
from distsgd.runner.simulator.gradients.graphs.probe import CannotCaptureError
from distsgd.runner.simulator.gradients.graphs.streams import Stream, side_by_side
from distsgd.runner.simulator.gradients.loop import Loop
from distsgd.runner.simulator.gradients.replicas import Replicas
from distsgd.runner.simulator.gradients.team import Draws, Team

MOST_STREAMS = 16
MEMORY_SHARE = 0.1  # of the GPU, for the temporary tensors of all streams. Passes that need more fill it alone


class Graphs(Backend):
    """Replays the passes of all processes side by side. It raises `CannotCaptureError` if the model does not allow it.

    Each run's passes are captured when it first needs them, for batches `like` this one.
    """

    name = "graphs"
    rows = 2**16

    def __init__(self, replicas: Replicas, like: Batch) -> None:
        device, self._like = replicas.problem.device, like
        self._training = WeakKeyDictionary[Replicas, TrainingPasses]()
        self._scoring = WeakKeyDictionary[Replicas, ScoringPass | None]()
        self._first = Stream(device)
        before = _reserved(device)
        TrainingPasses(replicas, like, [self._first])  # a trial, whose pool stays
        room = MEMORY_SHARE * torch.cuda.mem_get_info(device)[1]
        count = min(MOST_STREAMS, int(room // max(1, _reserved(device) - before)))
        self._streams = cycle([self._first, *(Stream(device) for _ in range(count - 1))])

    def fits(self, replicas: Replicas) -> bool:
        try:
            probe_training(replicas, self._like)
        except CannotCaptureError:
            return False
        return True

    def _of_processes(self, xs: Tensor, team: Team, draws: Draws, out: Tensor, scale: Tensor | None) -> Tensor:
        inputs, targets = team.batches(draws)
        if inputs.shape[1:] != self._like[0].shape:  # such as a client's last batch
            return Loop().gradients(xs, Team(team.processes), draws, out, scale)
        keys, spans = team.keys(draws), [*self._spans(team)]
        for passes, ranks, rows in spans:
            passes.load(ranks, xs[rows], (inputs[rows], targets[rows]))
        with side_by_side([*dict.fromkeys(chain(*(passes.streams[ranks] for passes, ranks, _ in spans)))]):
            for passes, ranks, rows in spans:
                for rank in range(ranks.start, ranks.stop):
                    passes.replay(rank, keys, rank - ranks.start + rows.start)
        for passes, ranks, rows in spans:
            passes.weights.unload(ranks, out[rows], None if scale is None else scale[rows])
        return torch.cat([passes.losses[ranks] for passes, ranks, _ in spans])

    def _spans(self, team: Team) -> Iterator[tuple[TrainingPasses, slice, slice]]:
        """Cut a team into adjacent ranks of one run. Yield their passes, their ranks, and their rows in the team."""
        row = 0
        for (replicas, shift), own in groupby(
            (each.replicas, each.rank - at) for at, each in enumerate(team.processes)
        ):
            if replicas not in self._training:
                self._training[replicas] = TrainingPasses(
                    replicas, self._like, [*islice(self._streams, replicas.ranks)]
                )
            rows = slice(row, row := row + len([*own]))
            ranks = slice(rows.start + shift, rows.stop + shift)
            self._training[replicas].adopt_buffers(replicas, ranks)
            yield self._training[replicas], ranks, rows

    def scores(self, replicas: Replicas, xs: Vectors, buffers: Sequence[Buffers], samples: Samples) -> Tensor:
        return torch.stack([self._totals(replicas, *each, samples()) for each in zip(xs, buffers, strict=True)])

    def _totals(self, replicas: Replicas, x: Tensor, buffers: Buffers, batches: Iterable[Batch]) -> Tensor:
        """Replay the batches that are like the first one of the run, and compute the others."""
        totals = torch.zeros(4, dtype=torch.float64, device=x.device)
        for captured, some in groupby(batches, lambda batch: self._scoring_pass(replicas, batch)):
            score = partial(captured.totals, buffers=buffers) if captured else replicas.holding(buffers).totals
            totals += score(x, batches=some)
        return totals

    def _scoring_pass(self, replicas: Replicas, batch: Batch) -> ScoringPass | None:
        if replicas not in self._scoring:
            try:
                self._scoring[replicas] = ScoringPass(replicas, batch, self._first)
            except CannotCaptureError:
                self._scoring[replicas] = None
        captured = self._scoring[replicas]
        return captured if captured and captured.takes(batch) else None


def _reserved(device: torch.device) -> int:
    torch.cuda.empty_cache()
    return torch.cuda.memory_reserved(device)
