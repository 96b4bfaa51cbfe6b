"""Puts the average of all workers' models into the user's model, and takes it out again."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from distsgd.algorithms.devices import divide, in_float64
from distsgd.algorithms.worker import Handle, Vector
from distsgd.core.elastic.peers import PresentPeers
from distsgd.core.elastic.soundness import BUFFERS, COPIES, WEIGHTS
from distsgd.core.handles import Ready, then
from distsgd.core.real.means import average_in_place
from distsgd.errors import require
from distsgd.own_loop.mean_model.coded_mean import average_changes, common_start
from distsgd.own_loop.mean_model.comparing import Entry, Kind, count_if_equal, differing, has_drifted, unequal
from distsgd.own_loop.script.flat_model import FlatModel, is_sharded, local, reshard
from distsgd.own_loop.stepper import Stepper

BATCH = 2**22  # small tensors are averaged together, up to so many numbers
Copy = nn.Module | Iterable[Tensor]  # of the model, such as its moving average


class Weights(NamedTuple):
    x: Vector
    statistics: list[Tensor]
    others: Mapping[str, Tensor] = {}  # parameters outside of x, by name

    @classmethod
    def of(cls, flat: FlatModel, others: Collection[str] = (), x: Vector | None = None) -> "Weights":
        """Return a copy of the model's weights. Pass x if you have already copied the flat vector."""
        statistics = [buffer.clone() for buffer in flat.statistics()]
        named = {name: each.clone() for name, each in flat.named(others).items()}
        return cls(flat.read().clone() if x is None else x, statistics, named)

    def put_into(self, flat: FlatModel, with_loan: bool = False) -> None:
        reshard(flat.model)
        flat.write(self.x, with_loan)
        for buffer, value in zip(flat.statistics(), self.statistics, strict=True):
            if buffer is not value:
                buffer.copy_(value)
        others = self._others_for(flat)
        for name, parameter in flat.named(others).items():
            parameter.copy_(others[name])

    def _others_for(self, flat: FlatModel) -> Mapping[str, Tensor]:
        """They may come from another machine, and only those with several processes need a DDP wrapper."""
        if len(flat.named(self.others)) == len(self.others):
            return self.others
        own = {_without_ddp(name): name for name, _ in flat.model.named_parameters()}
        return {own.get(_without_ddp(name), name): value for name, value in self.others.items()}


def _without_ddp(name: str) -> str:
    return ".".join(part for part in name.split(".") if part != "module")


def own_weights(stepper: Stepper) -> Weights:
    """Return this worker's model, without copying it unless it is offloaded."""
    flat, x = stepper.flat, stepper.iterate
    x = flat.read() if x is None or flat.shows(x) else stepper.worker.memory.on_device(x)
    return Weights(x, flat.statistics())


def average(stepper: Stepper) -> Weights:
    """Return the mean of all workers' models, and warn of unexpected differences. All processes must call this."""
    mean, differs = _compared(stepper)
    return mean._replace(x=_average(stepper, mean.x.clone())) if differs else mean


def put_average(stepper: Stepper, hidden: list[Weights] | None = None, only_reads: bool = False) -> Weights:
    """Put the workers' mean into the model. If `hidden` is given, first append this worker's weights to it.

    They need no copy if they are the mean already, and the caller `only_reads` the model.
    """
    flat, reuses = stepper.flat, stepper.method.reuses_memory
    mean, differs = _compared(stepper)
    if hidden is not None:
        stays = only_reads and reuses and not differs and mean.x is flat.home
        hidden.append(Weights.of(flat, mean.others, flat.home) if stays else put_aside(stepper, mean.others))
    if not reuses:
        flat.end_loan()
    mean.put_into(flat, with_loan=True)
    if differs:
        flat.write(_average(stepper, flat.home), with_loan=True)
    return mean._replace(x=flat.home)


def put_aside(stepper: Stepper, others: Collection[str] = ()) -> Weights:
    """Return a copy of this worker's weights. The model may then change, and the method does not notice."""
    flat = stepper.flat
    own = Weights.of(flat, others, flat.set_aside() if stepper.method.reuses_memory else None)
    flat.end_loan()
    return own


def put_back(stepper: Stepper, own: Weights) -> None:
    """Undo `put_aside` or `put_average`."""
    own.put_into(stepper.flat, with_loan=own.x is stepper.flat.home)
    if stepper.method.reuses_memory:
        stepper.flat.adopt(own.x)


def _compared(stepper: Stepper) -> tuple[Weights, bool]:
    """Return this worker's x with the mean of everything else, and whether the others have another x."""
    stepper.settle(stays_ahead=True)
    flat, (x, statistics, _) = stepper.flat, own_weights(stepper)
    with stepper.watch:
        stepper.worker.peers.check(WEIGHTS, "average", [x])
        stepper.worker.peers.check(BUFFERS, "average", statistics)
        stepper.report_nans()
        is_repaired = has_drifted(stepper) and not stepper.reduction.is_split  # the owner of a job keeps its weights
        are_equal = stepper.method.keeps_workers_equal or stepper.method.steps_ahead
        differs = (is_repaired or not are_equal) and stepper.worker.size > 1
        merged = dict(_merged(stepper, differing(stepper)))
    names = [name for name, _, _ in flat.buffers()]
    return Weights(x, [merged.pop(name, own) for name, own in zip(names, statistics, strict=True)], merged), differs


def _average(stepper: Stepper, x: Vector) -> Vector:
    worker, wire = stepper.worker, stepper.worker.wire

    def start(piece: Tensor) -> Handle[Tensor]:
        share, peers = wire.share(piece), worker.peers
        if equal:  # nothing is sent, but it is rounded as in a ring
            wide = share.to(torch.promote_types(share.dtype, torch.float32))
            return Ready(wire.gathered(divide(sum([wide] * (equal - 1), wide), equal), len(piece)))
        if isinstance(peers, PresentPeers):
            return then(peers.start_mean(share), lambda mean: wire.gathered(mean, len(piece)))
        return Ready(wire.gathered(peers.mean(share), len(piece)))

    with stepper.watch:
        equal = count_if_equal(stepper, x)
        if not equal and isinstance(worker.peers, PresentPeers) and (common := common_start(stepper, x)) is not None:
            return average_changes(x, common, worker.peers)
        return average_in_place(x, start, worker.size, worker.mesh.per_worker, worker.may_lose_workers)


def average_copies(stepper: Stepper, copies: Sequence[Copy], kind: Kind = Kind.FROZEN) -> list[tuple[Tensor, Tensor]]:
    """Put the workers' mean into these objects, and return the changed tensors with their old values.

    With the `kind` BROADCAST, they get the first worker's values instead. All processes must call this.
    """
    named = {str(number): each for number, each in enumerate(tensors_of(copies, stepper.flat))}
    if not named:
        return []
    with stepper.watch:
        stepper.worker.peers.check(COPIES, "average", map(local, named.values()))
        sharded = is_sharded(stepper.flat.parameters[0])  # a copy may then hold the results of `to_local()`
        entries = unequal(stepper, [Entry(name, kind, each, sharded) for name, each in named.items()])
        require(all(each.kind is kind for each in entries), "copies", ..., "have other shapes on other ranks")
        changed = []
        for name, mean in _merged(stepper, entries, is_exact=False):
            changed.append((tensor := local(named[name]), tensor.clone()))
            tensor.copy_(mean)
    return changed


def tensors_of(copies: Sequence[Copy], flat: FlatModel) -> list[Tensor]:
    """Return each of their tensors once, without the model's own. A moving average may hold the model."""
    tensors = [tensor for each in copies for tensor in _content_of(each)]
    require(all(map(torch.is_tensor, tensors)), "copies", ..., "must be modules or lists of tensors")
    own = {*flat.model.parameters(), *flat.model.buffers()} if tensors else set()
    return [each for each in dict.fromkeys(tensors) if each not in own]


def _content_of(copy: Copy) -> list[Any]:
    """Return a module's tensors, a list's items, or None in place of anything else."""
    if isinstance(copy, nn.Module):
        return [*copy.parameters(), *copy.buffers()]
    return [*copy] if isinstance(copy, Iterable) and not isinstance(copy, Tensor) else [None]


def _merged(stepper: Stepper, entries: Sequence[Entry], is_exact: bool = True) -> Iterator[tuple[str, Tensor]]:
    """Yield one value for all workers: the mean, or the first rank's where DDP would take it or no mean exists."""
    groups: dict[tuple[bool, bool, torch.dtype], list[tuple[str, Tensor]]] = {}
    for entry in entries:
        name, kind, value, _ = entry
        if kind not in (Kind.UNTRAINED, Kind.UNEQUAL):
            has_mean = kind is not Kind.BROADCAST and (value.is_floating_point() or value.is_complex())
            groups.setdefault((has_mean, entry.is_shard, value.dtype), []).append((name, local(value)))
    for (has_mean, sharded, dtype), members in groups.items():
        while members:
            sizes = torch.tensor([value.numel() for _, value in members], device="cpu").cumsum(0)
            count = 1 if sharded else max(1, int((sizes <= BATCH).sum()))  # shards differ in size
            batch, members = members[:count], members[count:]
            joined = torch.cat([value.flatten().to(stepper.flat.device) for _, value in batch])
            if has_mean:
                sent = in_float64(joined) if is_exact else joined  # so equal numbers stay as they are
                joined = stepper.worker.peers.mean(sent, of_processes=not sharded).to(dtype).to(joined.device)
            else:
                joined = stepper.worker.peers.of_first(joined, of_processes=not sharded)
            for (name, value), piece in zip(batch, joined.split([value.numel() for _, value in batch]), strict=True):
                yield name, piece.view(value.shape)
