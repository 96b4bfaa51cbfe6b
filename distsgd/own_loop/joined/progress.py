"""Measures what `distsgd status` shows of a worker."""

import math
from collections import deque
from typing import Any, NamedTuple

from torch import Tensor

from distsgd.core.environment import env
from distsgd.own_loop.method import AUTO
from distsgd.own_loop.stepper import Stepper

EVERY_S = 1.0  # reading the loss makes the host wait for a GPU
MARKS = 30  # the speeds are those since so many reports ago


class Mark(NamedTuple):
    time_s: float
    step: int
    wait_s: float
    bytes_sent: int


class Progress:
    def __init__(self, stepper: Stepper) -> None:
        self.stepper = stepper
        self.total: int | None = None
        self.loss: Tensor | float | None = None  # of the last step, if a framework knows it
        self._marks: deque[Mark] = deque(maxlen=MARKS)
        self._step = 0

    def report(self) -> dict[str, Any] | None:
        """Call this between any two steps. Return None if the last report is still recent."""
        worker, marks = self.stepper.worker, self._marks
        if worker.step != self._step + 1:  # it has jumped to the step of the others
            marks.clear()
        self._step = worker.step
        if marks and env.now() - marks[-1].time_s < EVERY_S:
            return None
        marks.append(Mark(env.now(), worker.step, worker.breakdown.wait_s, worker.breakdown.bytes_sent))
        report = {"total": self.total, "loss": self._loss(), **self._method()}
        if len(marks) > 1:
            seconds, steps, wait_s, sent = (last - first for first, last in zip(marks[0], marks[-1], strict=True))
            report |= {"steps_per_s": steps / seconds, "wait_share": min(1.0, wait_s / seconds)}
            report["sent_bits_per_s"] = 8 * max(0, sent) / seconds
        return report

    def _loss(self) -> float | None:
        loss = self.stepper.worker.given_loss if self.loss is None else self.loss
        value = float(loss.detach().mean()) if isinstance(loss, Tensor) else loss
        return float(value) if isinstance(value, int | float) and math.isfinite(value) else None

    def _method(self) -> dict[str, Any]:
        if self.stepper.chooser is None:
            return {"method": self.stepper.method.name}
        state = self.stepper.chooser.state()
        found: dict[str, Any] = {"method": AUTO if state["expected_s"] is None else self.stepper.method.name}
        if link := state["link"]:
            found |= {"latency_s": link[0], "link_bits_per_s": 8 * link[1]}
        return found
