"""Local steps by speed: a slower worker takes fewer of them, so that nobody waits at the end of a round.

    v_j: steps a second in the last round ;  worker j takes the fraction v_j / max_i v_i of its steps, evenly spread

These are the dynamic local updates of Liu et al. 2024 (arXiv:2401.09135), applied between synchronous averages. Skipped
mini-batches are not trained on. The average stays a plain mean, in which every step has the same weight. So a worker
that takes half of the steps counts half.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import torch

from distsgd.algorithms.worker import Handle, Vector, Worker

ROUNDING = 0.5 - 1e-6
"""Just below one half, so that rounding errors of the clock do not matter at a share of exactly 1/2."""
SPEEDS = "speeds"  # the name of their mean


@dataclass
class Loop:
    """What a pace needs from the loop that runs the method. This is the runner's. A worker may bring its own `loop`."""

    worker: Worker

    def free_steps(self) -> int | None:
        """Return how many steps come before the next one that the worker must take. None: it may skip any."""
        return None

    def was_interrupted(self) -> bool:
        """Return whether the time since the last step says nothing about the worker's speed."""
        return getattr(self.worker, "is_away", False)

    def least(self, value: float) -> float:
        """Return the least value of the worker's processes, if they can differ."""
        return value

    async def skip(self, x: Vector) -> Vector:
        """Let a step pass, and return the iterate."""
        self.worker.skip()
        return x


def loop_of(worker: Worker) -> Loop:
    return getattr(worker, "loop", None) or Loop(worker)


@dataclass
class Pace:
    """One worker's pace. It is part of the method's state."""

    share: float = 1.0  # the fraction of steps that the worker takes
    steps: int = 0  # in this round so far
    taken: int = 0
    since_s: float = 0.0  # `worker.compute_s` at the start of the round, or after an interruption
    untimed: int = field(default=0, kw_only=True)  # the steps that were taken before that
    speeds: Handle[Vector] | None = field(default=None, kw_only=True)  # the pending mean
    last_steps: int = field(default=1, kw_only=True)  # in the round that it describes

    def takes_next(self, free_steps: int | None = None) -> bool:
        """Return whether the worker takes the next step. One that it must take replaces the one that was due before."""
        self.steps += 1
        can_wait = free_steps is not None and self._owed(free_steps) <= 1
        takes = free_steps == 0 or (self._owed(0) > 0 and not can_wait)
        self.taken += takes
        return takes

    def _owed(self, ahead: int) -> int:
        return int((self.steps + ahead) * self.share + ROUNDING) - self.taken

    def skips(self, worker: Worker) -> bool:
        """Begin a step, and return whether the worker skips it."""
        self._notice_interruption(worker)
        return not self.takes_next(loop_of(worker).free_steps())

    def _notice_interruption(self, worker: Worker) -> None:
        if loop_of(worker).was_interrupted():
            self.since_s, self.untimed = worker.compute_s, self.taken

    def send(self, worker: Worker) -> None:
        """End a round, and start to tell the others this worker's speed in it. 0 stands for an unknown speed."""
        self._notice_interruption(worker)
        speeds, now_s = torch.zeros(worker.size, dtype=torch.float64, device="cpu"), worker.compute_s
        speeds[worker.rank] = loop_of(worker).least((self.taken - self.untimed) / max(now_s - self.since_s, 1e-9))
        self.speeds, self.last_steps = worker.all_reduce(speeds, worker.everyone, of=SPEEDS), self.steps
        self.steps, self.taken, self.untimed, self.since_s = 0, 0, 0, now_s

    async def receive(self, worker: Worker) -> None:
        """Compute the share from the speeds that are under way, if there are any."""
        if self.speeds is None:
            return
        speeds, self.speeds = await self.speeds, None
        share = float(speeds[worker.rank] / speeds.max()) if speeds[worker.rank] > 0 else 1.0
        self.share = loop_of(worker).least(max(share, 0.5 / self.last_steps))  # one step at least

    async def settle(self, worker: Worker) -> None:
        """Compute the fraction for the next round. All workers must call this at the end of a round."""
        await self.receive(worker)
        if self.steps:
            self.send(worker)
            await self.receive(worker)
            self.since_s = worker.compute_s
