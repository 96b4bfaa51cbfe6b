"""The mean of two processes over gloo, in place. They swap pieces, and each adds the other's to its own.

That sends the bytes of gloo's ring and gives its bits. The ring needs a copy of each piece, because it leaves half-made
sums if the other process fails.
"""

from collections import deque

import torch.distributed as dist
from torch import Tensor

from distsgd.algorithms.compression.pieces import cut, pieces_on
from distsgd.core.real import means
from distsgd.core.real.exchange import TAGS, wait_for

TAG = TAGS - 1


def average_pair(x: Tensor, pair: dist.ProcessGroup) -> Tensor:
    if not (x.is_cpu and x.is_contiguous()):
        return x.copy_(average_pair(x.cpu().contiguous(), pair))
    other, pieces = 1 - pair.rank(), [x[each] for each in cut(slice(0, len(x)), means.piece_of(len(x)))]
    buffers = x.new_empty(means.UNDER_WAY, max(map(len, pieces)))
    theirs = [buffers[number % len(buffers), : len(own)] for number, own in enumerate(pieces)]
    # Receives come first. Otherwise gloo's go-ahead to the sender queues behind our own data.
    receives = deque(pair.recv([each], other, TAG) for each in theirs[: len(buffers)])
    sends = [pair.send([each], other, TAG) for each in pieces]
    for number, own in enumerate(pieces):
        wait_for([receives.popleft(), sends[number]])
        for some in pieces_on(x.device, slice(0, len(own)), rows=2):
            own[some].add_(theirs[number][some]).mul_(0.5)
        if number + len(buffers) < len(pieces):
            receives.append(pair.recv([theirs[number + len(buffers)]], other, TAG))
    return x
