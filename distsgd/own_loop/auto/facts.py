"""Collects the measurements of all processes, so that each applies the rules to the same numbers."""

from dataclasses import replace
from itertools import pairwise
from statistics import median
from typing import NamedTuple, cast

import torch

from distsgd.algorithms.compression.encoding import Compression, Encoding
from distsgd.algorithms.compression.power_sgd import PowerSGD
from distsgd.algorithms.fragments import cut
from distsgd.algorithms.sparseloco import SparseLoCo
from distsgd.core.choosing import EARLY_INT4, FRAGMENTS, INTEGERS, RANKS, SPARSE, Choice, Facts
from distsgd.own_loop.auto.costs import Costs, free_bytes
from distsgd.own_loop.auto.links import Link
from distsgd.own_loop.diagnosis.traffic import foreign_collectives
from distsgd.own_loop.method import make_method
from distsgd.own_loop.script.flat_model import is_sharded
from distsgd.own_loop.worker import LoopWorker

WARM_UP = 2  # steps that are not timed. In the second, DDP arranges its buckets
OFFLOADED = 3  # model sizes that a method may need on the host
VOTES = 2  # around each compressed mean, if workers may fail


class Lap(NamedTuple):
    """The clocks between two steps."""

    step: int
    wall_s: float
    busy_s: float  # without communication
    absent: int  # workers
    collectives: int  # of the script itself, between workers

    @classmethod
    def of(cls, worker: LoopWorker) -> "Lap":
        clocks = worker.clock.now(), worker.stopwatch.read()
        return cls(worker.step, *clocks, len(worker.absent), foreign_collectives(worker.mesh.row))


def of_all(worker: LoopWorker, row: list[float]) -> torch.Tensor:
    """Stack the rows of all processes that are present."""
    return torch.stack([*worker.peers.table(row).values()])


def model_bytes(worker: LoopWorker) -> int:
    """Count the trained parameters of the whole worker, also if it is sharded."""
    return sum(each.numel() for each in worker.inner.flat.parameters) * worker.inner.flat.dtype.itemsize


def workers_on(link: Link | None, worker: LoopWorker) -> int:
    """Return the number of workers to choose for. If machines can be added, they are those that were measured."""
    return link.workers if link and worker.mesh.may_grow else worker.size


def before_any_step(worker: LoopWorker, link: Link, total_steps: int) -> Facts:
    """Return what follows from the link and the model. The step time is still unknown."""
    flat, nbytes = worker.inner.flat, model_bytes(worker)
    workers = workers_on(link, worker)
    facts = Facts(workers, total_steps, 0.0, link.latency_s, link.wire_s(nbytes, workers), {})
    facts = replace(facts, nbytes=nbytes, itemsize=flat.dtype.itemsize, is_elastic=worker.mesh.is_elastic)
    is_nccl = not (worker.mesh.host_staged or facts.is_elastic)
    facts = replace(facts, most_messages=worker.most_messages, is_nccl=is_nccl)
    if is_sharded(flat.parameters[0]):  # its processes see different layers
        return facts
    sizes = [sum(last - first for first, last in places) for places in cut(worker.layers, FRAGMENTS)]
    thin_shares = {rank: PowerSGD(rank).share_by_shape(worker.layers) for rank in RANKS}
    return replace(facts, thin_shares=thin_shares, fragments=[each / sum(sizes) for each in sizes])


def with_steps(facts: Facts, worker: LoopWorker, laps: list[Lap], running: Choice, present: int) -> Facts | None:
    """Add the step times. Return None if nobody has timed a step with the workers that are present now."""
    timed = [(a, b) for a, b in pairwise(laps[WARM_UP:]) if a.absent == b.absent <= worker.size - present]
    steps = [(b.wall_s - a.wall_s, b.busy_s - a.busy_s) for a, b in timed]
    rows = worker.peers.table([*map(median, zip(*steps, strict=True))] or [0, 0])
    by_rank = {rank: row.tolist() for rank, row in rows.items()}
    busy_s = [max(by_rank[rank][1] for rank in row) for row in worker.mesh.rows_in(rows)]
    if len(busy_s) < 2 or (slowest_s := max(busy_s)) <= 0:
        return None
    speeds = [slowest_s / each for each in busy_s if each > 0]
    wall_s = median(wall_s for wall_s, _ in by_rank.values() if wall_s > 0)
    return replace(facts, step_s=slowest_s, speeds=speeds, measured_s={running: max(wall_s, slowest_s)})


def with_memory(facts: Facts, worker: LoopWorker) -> Facts:
    flat, processes = worker.inner.flat, len(worker.node.ranks) * len(worker.mesh.row)
    size = max(1, len(flat.home)) * max(4, flat.dtype.itemsize)
    free, on_host = (free_bytes(device, processes) / size for device in (flat.device, torch.device("cpu")))
    free, may_offload = of_all(worker, [free, flat.device.type != "cpu" and on_host > OFFLOADED]).amin(0).tolist()
    return replace(facts, free_sizes=free, may_offload=bool(may_offload))


def with_costs(facts: Facts, worker: LoopWorker) -> Facts:
    """Add the time to compress, and that of an outer step."""
    costs = Costs(worker, facts.workers)
    named = {name: make_method("local_sgd", {}, None, name, 2, None).compression for name in (*INTEGERS, SPARSE)}
    named[SPARSE] = SparseLoCo().adapt_compression(cast("Compression", named[SPARSE]))
    named |= {str(Choice(compression="power_sgd", rank=rank).codec): PowerSGD(rank) for rank in facts.thin_shares}
    votes_s = VOTES * facts.latency_s * worker.mesh.is_elastic
    own = {name: costs.codec_s(cast("Compression", each)) + votes_s for name, each in named.items()}
    own[EARLY_INT4] = costs.early_codec_s(cast("Encoding", named["int4"]))
    *codec_s, outer_s = of_all(worker, [*own.values(), costs.outer_s()]).amax(0).tolist()
    return replace(facts, codec_s=dict(zip(own, codec_s, strict=True)), outer_s=outer_s)
