"""The mean model for an evaluation or a checkpoint, when a split batch takes compressed local steps.

Such a link is slow. All machines still have the model of their last round, so each sends only its change since then,
in 8 bits. The error is below 1 % of the largest changes.
"""

from random import Random

import torch
from torch import Tensor

from distsgd.algorithms.compression.number_types import widened
from distsgd.algorithms.compression.pieces import cut
from distsgd.algorithms.compression.quantization import Quantized
from distsgd.algorithms.split_local_sgd import SplitLocalSGD
from distsgd.core.elastic.peers import PresentPeers
from distsgd.core.real.means import piece_of
from distsgd.own_loop.mean_model.comparing import count_if_equal
from distsgd.own_loop.stepper import Stepper

MOST_MACHINES = 6  # each gets the codes of all others, so with 8 a plain mean is as short
INT8 = Quantized()


def common_start(stepper: Stepper, x: Tensor) -> Tensor | None:
    """Return the model of the last round, if this way fits. All processes must call this."""
    worker = stepper.worker
    algorithm = stepper.method.algorithm
    if not (stepper.reduction.is_split and worker.compression and isinstance(algorithm, SplitLocalSGD)):
        return None
    start: Tensor = x if worker.state is None else algorithm.last_round(worker.state)
    return start if 1 < count_if_equal(stepper, start) <= MOST_MACHINES else None


def average_changes(x: Tensor, start: Tensor, peers: PresentPeers) -> Tensor:
    """Put the mean into x. It has the same bits on all machines."""
    for piece in cut(slice(0, len(x)), piece_of(len(x)) // 2) if len(x) else ():
        before = widened(start[piece].to(x.device))[None]
        codes = INT8.encode(x[piece] - before, Random())
        rows = peers.transport.sum_now(torch.cat(codes, 1)[0], "gather", ranks=peers.ranks).rows()
        total = torch.zeros_like(before)
        for row in rows.values():
            total += INT8.decode(row[None].to(x.device).split([each.numel() for each in codes], 1), before, Random())
        x[piece] = total.mul_(1 / len(rows)).add_(before)[0]
    return x
