"""Describes a configured run for the model in `surviving.py`."""

from collections.abc import Callable
from contextlib import closing
from dataclasses import replace

import torch
from torch import Tensor

from distsgd.algorithms.worker import Vector
from distsgd.core.member import Member
from distsgd.core.serialization import instances_in
from distsgd.core.survival import check_survives
from distsgd.runner.cluster import make
from distsgd.runner.cluster.caveats import FASTEST_TCP
from distsgd.runner.configuration.compressing import make_compression
from distsgd.runner.errors import ConfigError
from distsgd.runner.planning.clock import Asked
from distsgd.runner.planning.surviving import OPTIMIZER_VECTORS, Job
from distsgd.runner.runtimes.attendance import shares_optimizer
from distsgd.runner.runtimes.gradients import StandIn
from distsgd.runner.training.lessons import Lesson
from distsgd.runner.training.simulation import Simulation


def job_of(asked: Asked, step_s_at: Callable[[float | None], float] | None = None) -> Job:
    """Return the times of a method on its cluster. `step_s_at` replaces `asked.step_s`."""
    config, interval, step_s_at = asked.config, asked.steps_between or 1, step_s_at or asked.step_s
    step_s, vectors, nbytes = step_s_at(None), _vectors(asked), config.cost["message_bytes"]
    saved = (vectors + OPTIMIZER_VECTORS) * nbytes * config.gpus_per_node  # each process writes its own copy
    job = Job(config.nodes, interval, step_s, interval * max(0.0, step_s - asked.gradient_s), None, saved)
    if config.nodes == 1 or config.gpus_per_worker > 1 or not _can_survive(asked):
        return job
    link = make.network(config).link(0, config.workers - 1, 0)
    last_mean = 0 if getattr(asked.algorithm, "gossips", False) else 1
    sent = vectors + last_mean + OPTIMIZER_VECTORS * shares_optimizer(asked.algorithm)
    handover_s = link.latency_s + sent * nbytes * config.gpus_per_node / min(link.rate(), FASTEST_TCP)
    slower_s = step_s_at(FASTEST_TCP) - step_s if config.cluster["inter"]["bandwidth"] > FASTEST_TCP else 0.0
    return replace(job, handover_s=handover_s, slower_s=max(0.0, slower_s))


def _can_survive(asked: Asked) -> bool:
    is_compressed = make_compression(asked.config, asked.algorithm) is not None
    try:
        check_survives(asked.algorithm, is_compressed, "it", "failures.collective", "continue")
    except ConfigError:
        return False
    return True


def _vectors(asked: Asked) -> float:
    """Count the vectors in a worker's state after its first meeting."""
    config, steps = asked.config, asked.steps_between or 1
    if asked.interval is not None:
        steps = min(steps, getattr(asked.algorithm, "busy_steps", 0) or 1)
        config = config | {"algorithm": config.algorithm | {"period": steps}}
    counts = [1.0]

    def count(worker: Member, x: Vector) -> None:
        vectors = instances_in(worker.state, Tensor | StandIn)
        counts.append(sum(each.share if isinstance(each, StandIn) else each.numel() / x.numel() for each in vectors))

    with closing(Simulation(config, torch.device("cpu"), steps)) as simulation:
        if not config.timing_only:
            simulation.learn_from(Lesson([], []))
        simulation.run(count)
    return max(counts)
