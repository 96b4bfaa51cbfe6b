"""Compares the workers' whole `state_dict`, and says what differs although the method does not train it.

Only checksums are sent, because links may be slow.
"""

import warnings
import zlib
from collections.abc import Iterator, Sequence
from enum import Enum
from itertools import compress
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_leaves

from distsgd.own_loop.gradients.wrappers import LIVING, keeps_statistics
from distsgd.own_loop.script.fingerprints import fingerprint
from distsgd.own_loop.script.flat_model import is_sharded, local, reshard
from distsgd.own_loop.stepper import Stepper

ROUNDING = 1e-4  # of a layer's length. Workers with different GPUs may drift so far apart
PARTS = 8
KEEP = "To let each rank keep its own, name it in model._ddp_params_and_buffers_to_ignore"


class Kind(Enum):
    """Each value is the likely cause of a difference, and what becomes of it."""

    STATISTIC = "BatchNorm's statistics. They are averaged, with no warning"
    BROADCAST = "Buffers that DDP would broadcast. All get the first rank's, with no warning"
    BUFFER = (
        "Each rank updates these buffers from its own data. averaged() and finish() take the mean, or the first rank's "
        f"whole numbers. That suits running statistics, but not a codebook or a queue: all-reduce its updates. {KEEP}"
    )
    FROZEN = (
        "Each rank changes these frozen parameters by itself. averaged() and finish() take the mean. That suits a "
        f"moving average of the model, but not a codebook: all-reduce its updates. {KEEP}"
    )
    UNTRAINED = (
        "Another optimizer seems to train these parameters, and they are never averaged. "
        f"Pass all your optimizers to DistributedOptimizer, as a list. {KEEP}"
    )
    UNEQUAL = "They are not tensors of the same shape on all ranks, so each rank keeps its own"


class Entry(NamedTuple):
    name: str
    kind: Kind
    value: Any
    may_be_shard: bool = False  # even as a plain tensor

    @property
    def is_shard(self) -> bool:
        """A shard is compared and averaged only with the same shard of the other workers."""
        return self.may_be_shard or is_sharded(self.value)


def differing(stepper: Stepper) -> list[Entry]:
    """Return the entries outside the method's vector that differ between workers. All processes must call this."""
    reshard(stepper.flat.model)
    found = unequal(stepper, [*_entries(stepper)])
    _warn(stepper, found)
    return found


def unequal(stepper: Stepper, entries: Sequence[Entry]) -> list[Entry]:
    """Return those entries that differ between workers. All processes must call this."""
    worker = stepper.worker
    tables = worker.peers.checksums({entry.name: _checksums(entry.value) for entry in entries})
    found = []
    for entry in entries:
        rows = {rank: table.get(entry.name) for rank, table in tables.items()}
        groups = [*zip(*worker.mesh.rows, strict=True)] if entry.is_shard else [[*rows]]
        distinct = [{rows[rank] for rank in group if rank in rows} for group in groups]
        if any(len(each) > 1 for each in distinct):
            has_equal_shapes = all(len({row and row[0] for row in each}) <= 1 for each in distinct)
            has_equal_shapes &= None not in rows.values()
            found.append(entry if has_equal_shapes else entry._replace(kind=Kind.UNEQUAL))
    only_theirs = {name for table in tables.values() for name in table} - {entry.name for entry in entries}
    return found + [Entry(name, Kind.UNEQUAL, None) for name in sorted(only_theirs)]


def _entries(stepper: Stepper) -> Iterator[Entry]:
    flat, reduction = stepper.flat, stepper.reduction
    are_shared = reduction.spans_all and not stepper.worker.mesh.has_one_link  # or some workers may have no DDP
    broadcast = {*map(id, reduction.buffers.tensors)} if are_shared else set()
    for name, module, buffer in flat.buffers():
        kind = (
            Kind.STATISTIC if keeps_statistics(module) else Kind.BROADCAST if id(buffer) in broadcast else Kind.BUFFER
        )
        if name not in flat.private:
            yield Entry(name, kind, buffer)
    seen = {each for wrappers in LIVING for each in wrappers.parameters}
    for name, parameter in flat.model.named_parameters():
        if parameter not in seen and name not in flat.private:
            yield Entry(name, Kind.UNTRAINED if parameter.requires_grad else Kind.FROZEN, parameter)
    for name, stray in reduction.wrappers.strays_outside(flat.model).items():
        yield Entry(f"{name} of the DDP wrapper", Kind.UNTRAINED, stray)
    for name, module in flat.model.named_modules():
        if type(module).get_extra_state is not nn.Module.get_extra_state:
            yield Entry(f"{name}._extra_state".lstrip("."), Kind.UNEQUAL, module.get_extra_state())


def _checksums(value: Any) -> tuple[int, int]:
    """Return a checksum of the shape, and one of the content."""
    if isinstance(value, Tensor):
        return zlib.crc32(repr((tuple(value.shape), value.dtype)).encode()), fingerprint(local(value))
    plain = Tensor | bool | int | float | str | bytes
    parts = [_checksums(x) if isinstance(x, Tensor) else x for x in tree_leaves(value) if isinstance(x, plain)]
    return 0, zlib.crc32(repr(parts).encode())


def _warn(stepper: Stepper, entries: Sequence[Entry]) -> None:
    """Name each entry only once."""
    for kind in (Kind.BUFFER, Kind.FROZEN, Kind.UNTRAINED, Kind.UNEQUAL):
        if names := [each.name for each in entries if each.kind is kind and each.name not in stepper.differing]:
            stepper.differing.update(names)
            warnings.warn(f"the workers' models differ in {listed(names)}. {kind.value}", stacklevel=2)


def listed(names: Sequence[str]) -> str:
    """Name the first three.

    >>> listed(["a", "b", "c", "d", "e"])
    'a, b, c and 2 more'
    """
    return ", ".join(names[:3]) + (f" and {len(names) - 3} more" if len(names) > 3 else "")


def count_if_equal(stepper: Stepper, x: Tensor) -> int:
    """Return the number of workers present if all have the same x, or else 0. All processes must call this."""
    tables, rows = stepper.worker.peers.checksums({"x": (0, fingerprint(x))}), stepper.worker.mesh.rows
    if stepper.worker.mesh.has_one_link:
        return len(stepper.worker.mesh.rows_in(tables)) if len({each["x"] for each in tables.values()}) == 1 else 0
    counterparts = [[tables[rank]["x"] for rank in ranks if rank in tables] for ranks in zip(*rows, strict=True)]
    return len(counterparts[0]) if all(len({*each}) == 1 for each in counterparts) else 0


def has_drifted(stepper: Stepper) -> bool:
    """Return whether processes that should be equal differ, and warn if by more than rounding. All must call this."""
    worker, flat, method = stepper.worker, stepper.flat, stepper.method
    rows, sharded = worker.mesh.rows, is_sharded(flat.parameters[0])
    may_have_copies = worker.mesh.has_one_link or (len(rows[0]) > 1 and not sharded)  # in this worker or another
    if not (method.shares_weights or may_have_copies):
        return False
    pieces = flat.cut(stepper.worker.late.true_weights())
    layers = {layer.name: piece for layer, piece in zip(flat.layers, pieces, strict=True)}
    tables = worker.peers.checksums({name: (0, fingerprint(piece)) for name, piece in layers.items()})
    if method.shares_weights:
        groups = [*zip(*rows, strict=True)] if sharded else [tuple(tables)]
    else:
        groups = worker.mesh.rows_in(tables)
    drifted = {
        name: piece
        for name, piece in layers.items()
        if any(len({tables[rank][name] for rank in group if rank in tables}) > 1 for group in groups)
    }
    if drifted and (names := _beyond_rounding(stepper, drifted, groups)):
        who = "the workers' models" if method.shares_weights else "the processes of a worker"
        warnings.warn(
            f"{who} have drifted apart in {listed(names)}, although {method.name} should keep them equal. All ranks "
            "need the same backward passes, clipping, learning rate, edits of the weights and optimizer state, and "
            "must call skip() together after a backward pass",
            stacklevel=2,
        )
    return bool(drifted)


def _beyond_rounding(stepper: Stepper, layers: dict[str, Tensor], groups: Sequence[Sequence[int]]) -> list[str]:
    """Return the layers that differ by more than unequal machines explain. The sums of a few parts stand for each."""
    sketches = torch.stack([*map(_sketch, layers.values())])
    rows = stepper.worker.peers.table(sketches.flatten().tolist())
    limit = max(ROUNDING, torch.finfo(stepper.flat.dtype).eps)
    is_near = torch.ones(len(layers), dtype=torch.bool, device="cpu")
    for present in filter(None, ([rows[rank] for rank in group if rank in rows] for group in groups)):
        table = torch.stack(present).view(len(present), len(layers), -1)
        spread, length = (table.amax(0) - table.amin(0)).amax(1), table[..., 0].amax(0)
        is_near &= spread <= limit * length  # NaN is not near
    return [*compress(layers, (~is_near).tolist())]


def _sketch(x: Tensor) -> Tensor:
    """Return a vector's length, and the sums of its parts."""
    x = torch.view_as_real(x).flatten() if x.is_complex() else x
    sums = [part.sum(dtype=torch.float32) for part in x.tensor_split(PARTS)]
    return torch.stack([torch.linalg.vector_norm(x).float(), *sums])
