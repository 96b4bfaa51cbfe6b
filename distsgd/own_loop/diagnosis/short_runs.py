"""Tells the user at the start if the method does not suit the length of the training."""

from distsgd.core.short_runs import Problem, backlog_problems, outer_step_problems
from distsgd.own_loop.ranks.watch import log
from distsgd.own_loop.stepper import Stepper


def warn_if_too_short(stepper: Stepper, steps: int) -> None:
    """This only logs, because a script may count its steps one epoch at a time."""
    method, worker = stepper.method, stepper.worker
    if worker.size == 1 or worker.mesh.rank or worker.step or stepper.chooser or steps < 1:
        return
    problems = [*backlog_problems(method.algorithm, method.compression, steps)]
    if method.graph is None:  # with gossip the defaults work
        problems += outer_step_problems(method.algorithm, steps, max(2, worker.mesh.first_workers))
    if problems:
        reasons = "; ".join(each.reason.replace("algorithm.", "") for each in problems)
        text = "distsgd: if the training ends after %d steps, %s may learn less than one machine alone: %s. Pass %s"
        log.warning(text, steps, method.name, reasons, ", ".join(map(_argument, problems)))


def _argument(problem: Problem) -> str:
    group, _, key = problem.key.partition(".")
    if group == "compression":
        return f'compression={{"name": "sparse_2bit", "{key}": {problem.better}}}'
    return f"{key}={problem.better}"
