"""Chooses the engine of a simulated run."""

import copy
from contextlib import closing

from distsgd.runner.problems.problem import Problem
from distsgd.runner.simulator.cache import CachedResult
from distsgd.runner.simulator.gradients.replicas import Replicas
from distsgd.runner.simulator.memory import LiveVectors
from distsgd.runner.simulator.stacked.training import Training
from distsgd.runner.simulator.stacked.trajectory import Trajectory
from distsgd.runner.simulator.task import Task
from distsgd.runner.training.proportions import of_shapes

STEPS = 3
SHAPES = (8, 15), (11,)  # 131 is a prime, so few other tensors have a multiple of it


def vectors_of(task: Task) -> float:
    """Rehearse a few steps on a tiny model. Return the most copies of it that the run has held."""
    config, tiny = task.config, copy.copy(task)
    tiny.config = config | {"epochs": STEPS / task.per_epoch, "evaluation": {**config.evaluation, "every": STEPS}}
    model = of_shapes(SHAPES)
    for parameter in model.parameters():
        parameter.data.fill_(1)
    problem = Problem(model, dtype=task.replicas.problem.dtype)
    tiny.replicas = Replicas(problem, lambda: problem, config.ranks, 1, config.threads_per_worker)
    with closing(tiny.replicas), LiveVectors(problem.dimension, problem.dtype) as live:
        Training([Trajectory([], tiny, config.workers, CachedResult([], [{}]))], None).step_at(STEPS + 1)
    return live.peak
