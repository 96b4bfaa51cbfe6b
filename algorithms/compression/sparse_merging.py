"""Merges the workers' sparse messages, and drops the unsent changes that have become stale.

A message has one value for each group of neighbouring weights. `places` and `values` have the shape
(messages, rows, groups, 1), and dense tensors have the shape (rows, groups, weights in a group).
"""

from typing import NamedTuple

import torch
from torch import Tensor

from distsgd.algorithms.compression.encoding import in_blocks
from distsgd.algorithms.compression.number_types import as_real, in_type_of, widened
from distsgd.algorithms.devices import widest


class Sent(NamedTuple):
    places: Tensor
    values: Tensor
    counts: Tensor  # see `senders`


def summed(places: Tensor, values: Tensor, width: int) -> Tensor:
    """Return the dense sum. The messages are added one after the other, so that all GPUs round alike."""
    groups = values.new_zeros(*values.shape[1:3], width)
    for where, numbers in zip(places, values, strict=True):
        groups.scatter_add_(2, where, numbers)
    return groups


def senders(places: Tensor, values: Tensor, width: int) -> Tensor:
    """Count the messages that have each value's place. A zero stands for weights that a worker has not changed."""
    counts = values.new_zeros(*values.shape[1:3], width, dtype=torch.int16)
    return _at(places, counts.scatter_add_(2, _together(places), _together((values != 0).to(torch.int16))))


def faded(
    changes: Tensor, unsent: Tensor | None, decay: float, steady: float, width: int
) -> tuple[Tensor, Tensor | float]:
    """Add the decayed unsent changes e to a round's changes D. Also return how stale e is, in each block of rows.

    With a low learning rate, the weights drift one way for many rounds. Then e holds r = <D, e> / <D, D> rounds of
    that drift, and dropping it would only slow the training. So staleness falls from 1 to 0 as r passes `steady`.
    """
    if unsent is None:
        return changes, 1.0
    new, old = (in_blocks(widened(as_real(each)), width).unflatten(1, (-1, width)) for each in (changes, unsent))
    rounds = (torch.linalg.vecdot(new, old) / torch.linalg.vector_norm(new, dim=2).square()).nan_to_num_(0)
    staleness = 1 / (1 + (rounds.clamp_(min=0) / steady) ** 4)
    total = torch.addcmul(new, old, 1 - (1 - decay) * staleness[..., None])
    return in_type_of(changes, total.flatten(1)[:, : as_real(changes).shape[1]]), staleness


def clear(unsent: Tensor, staleness: Tensor | float, sent: Sent, step: Tensor, own: slice, block: int) -> None:
    """Shrink the unsent changes e of each row, by what the others have already done of them. `own` are their messages.

    `step` is the dense sum of the `values`, and f is its part that only others have sent. In each `block` of groups:

    - All of e loses the part of f that points along it, which is the share <f, e> / <e, e>.
    - At the places of f, the n - 1 others would send the share (n - 1) <f, e> / <f, f> of e again. Where that is
      little, it is worth sending, so the share that is cleared there is its square.

    Both shares are multiplied by the block's `staleness`.
    """

    def block_sums(terms: Tensor) -> Tensor:
        total = in_blocks(widest(sum(terms[1:], terms[0])[..., 0]), block)
        return total.view(len(total), -1, block).sum(2)

    def for_groups(shares: Tensor) -> Tensor:
        return (shares * staleness).float().repeat_interleave(block, 1)[:, : unsent.shape[1], None]

    places, values, counts = sent
    is_foreign = (counts > 0) & ~((places == places[own, 0]) & (values[own, 0] != 0))
    done, places = _at(places, step), places.expand_as(is_foreign)
    foreign, before = values * is_foreign, _at(places, unsent)
    overlap = block_sums(foreign * before)
    lengths = torch.linalg.vector_norm(unsent, dim=2, keepdim=True)
    along = _share(overlap / block_sums(widest(lengths).square()[None]))
    repeated = _share((len(places) - 1) * overlap / block_sums(foreign * done))
    after = (before * (1 - for_groups(repeated.square()))).to(unsent.dtype)
    unsent.scatter_(2, _together(places), _together(torch.where(is_foreign, after, before)))  # one value for each place
    unsent *= 1 - for_groups(along)


def _together(messages: Tensor) -> Tensor:
    """Return a view with the shape (rows, groups, messages)."""
    return messages[..., 0].permute(1, 2, 0)


def _share(ratios: Tensor) -> Tensor:
    return ratios.nan_to_num_(0).clamp_(0, 1)


def _at(places: Tensor, groups: Tensor) -> Tensor:
    """Return the groups' values at the places of each message."""
    return groups.expand(len(places), -1, -1, -1).gather(3, places)
