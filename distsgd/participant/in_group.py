"""How a participant keeps in step with workers that share a process group, and so cannot fail."""

from collections.abc import Generator, Sequence, Sized
from typing import Any, NoReturn

from torch import Tensor

from distsgd.core.elastic.local_group import LocalGroup
from distsgd.errors import LoopError
from distsgd.own_loop.diagnosis.short_runs import warn_if_too_short
from distsgd.own_loop.diagnosis.warning import warn
from distsgd.own_loop.mean_model.averaging import Copy
from distsgd.own_loop.mean_model.finishing import finish_together
from distsgd.own_loop.ranks.together import gather
from distsgd.own_loop.stepper import Stepper
from distsgd.participant.average import Average
from distsgd.participant.plan import Plan, Stateful


class InGroup:
    """The `Company` of a process group. Each process computes every step, and the framework tells them when to end."""

    local = LocalGroup()
    side = None
    is_left_out = False
    is_leaving = False
    owner = None

    def __init__(self, stepper: Stepper, average: Average) -> None:
        self.stepper = stepper
        self.average = average
        self.workers = stepper.worker.size

    def adopt(self, plan: Plan) -> None:
        warn_if_too_short(self.stepper, plan.total or 0)

    def steps(self, total: int, shared: Sequence[Stateful]) -> Generator[int]:
        while True:
            self.average.check_training("steps()")
            if self.stepper.worker.step >= total:
                return
            yield self.stepper.worker.step

    def check_step(self, has_scaler: bool) -> None:
        """Any loop will do."""

    def check_loading(self) -> None:
        """All workers load together."""

    def note_sampler(self, sampler: object, data: Sized | int, is_first: bool) -> None:
        """Nobody returns with other data."""

    def split(self, *_: object, **__: object) -> NoReturn:
        raise LoopError("a split batch needs machines that meet at a place; start the script with distsgd start")

    def note_replay(self) -> None:
        """Nobody returns."""

    def note_loss(self, loss: Tensor | None) -> None:
        """There is no status to show it."""

    def draw_alike(self, is_alike: bool) -> None:
        """The script knows its rank, and seeds as it likes."""

    def gather(self, value: Any) -> dict[int, Any]:
        values = gather(self.stepper, value)
        return {worker: values[row[0]] for worker, row in enumerate(self.stepper.worker.mesh.rows)}

    def request_stop(self, is_wanted: bool, may_end: bool) -> bool:
        return is_wanted

    def finish(self, copies: Sequence[Copy]) -> None:
        if self.stepper.worker.is_over:
            self.stepper.close()
            return
        if self.stepper.worker.step == 0:
            warn("finish() found no steps; call step() on DistributedOptimizer, not the inner one")
        finish_together(self.stepper, copies)

    def report_end(self) -> None:
        """There is no launcher to tell."""
