"""Describes a configured run for the model in `surviving.py`."""

from contextlib import closing

import torch
from torch import Tensor

from distsgd.algorithms.worker import Vector
from distsgd.runner.cluster import make
from distsgd.runner.configuration import losses
from distsgd.runner.configuration.compressing import make_compression
from distsgd.runner.errors import ConfigError
from distsgd.runner.planning.clock import Asked
from distsgd.runner.planning.surviving import OPTIMIZER_VECTORS, Job
from distsgd.runner.runtimes.base import Member
from distsgd.runner.runtimes.encoding import instances_in
from distsgd.runner.runtimes.gradients import StandIn
from distsgd.runner.training.lessons import Lesson
from distsgd.runner.training.simulation import Simulation


def job_of(asked: Asked, step_s: float | None = None) -> Job:
    """Return the times of a method on its cluster. `step_s` is its time per step, if that is known already."""
    config, interval, step_s = asked.config, asked.steps_between or 1, step_s or asked.step_s()
    vectors, nbytes = _vectors(asked), config.cost["message_bytes"]
    handover_s = None
    if config.nodes > 1 and _can_survive(asked):
        link = make.network(config).link(0, config.workers - 1, 0)
        sent = (vectors + 1) * nbytes * make.workers_per_node(config)  # the state and the last mean
        handover_s = link.latency_s + sent / link.rate(config.gpus_per_worker)
    meeting_s = interval * max(0.0, step_s - asked.gradient_s)
    saved = (vectors + OPTIMIZER_VECTORS) * nbytes * config.gpus_per_node  # each process writes its own copy
    return Job(config.nodes, interval, step_s, meeting_s, handover_s, saved)


def _can_survive(asked: Asked) -> bool:
    config = asked.config | {"failures": asked.config.failures | {"collective": "continue"}}
    try:
        losses.check(config, asked.algorithm, make_compression(config, asked.algorithm) is not None)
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
