"""Builds the sampler that `sampling` names: a class of sampler, or a function that splits the data among workers."""

import inspect
from collections.abc import Iterator
from typing import cast

from torch import Tensor

from distsgd.core.conf.build import build, locate
from distsgd.runner.data.sampling import OwnShards, Sampler
from distsgd.runner.data.splits import WorkerShards, checked_shards
from distsgd.runner.errors import require
from distsgd.runner.identity import chosen
from distsgd.runner.randomness import kept_generators, seed_generators
from distsgd.runner.schema import Config


def sampler_of(config: Config, labels: Tensor) -> Sampler:
    """Return the sampler for a training set with these labels."""
    given = {"seed": config.seed, "ranks": config.ranks, "batch_size": config.batch_size}
    parameters = inspect.signature(locate(config.sampling.get("_target_"), "sampling")).parameters
    if "ranks" in parameters or "workers" not in parameters:
        return cast("Sampler", build(config.sampling, "sampling", labels, **given))
    node = {**config.sampling}
    own = node.pop("seed", None)
    require(own is None or (type(own) is int and own >= 0), "sampling.seed", own, "must be 0 or more, or null")
    seed = config.seed if own is None else own
    arguments = {"workers": config.workers} | ({"seed": seed} if "seed" in parameters else {})
    with kept_generators():
        seed_generators(seed, "split")  # every process must get the same split, whatever it draws from
        returned = build(node, "sampling", labels.cpu().numpy().copy(), **arguments)
    shards = checked_shards(returned, config.workers, len(labels), chosen(config, "sampling"))
    return WorkerShards(labels, **given, shards=shards)


def remarks(config: Config, sampler: Sampler) -> Iterator[str]:
    """Say how many shards there are, and warn if a worker mixes several."""
    name = f"sampling={chosen(config, 'sampling')}"
    if isinstance(sampler, WorkerShards):
        yield f"{name}: one shard for each of {config.workers} workers; `experiments split` draws their classes"
    elif isinstance(sampler, OwnShards) and config.gpus_per_worker > 1 and config.workers > 1:
        yield (
            f"warning: {name} gives each process a shard, so a worker of {config.gpus_per_worker} processes mixes as "
            "many, and has less skew. Use sampling=dirichlet, which has one shard per worker, or gpus_per_node=1"
        )
