"""Passes over the skipped steps, and refuses what only works if all workers see every step.

The refusals do not depend on the speeds. So a script that works on equal machines also works on unequal ones.
"""

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from torch.optim import Optimizer

from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.peers import PresentPeers
from distsgd.errors import LoopError
from distsgd.own_loop.by_speed.loop import UsersLoop
from distsgd.own_loop.by_speed.schedulers import Schedulers, has_scheduler
from distsgd.own_loop.diagnosis.traffic import foreign_collectives
from distsgd.own_loop.steps import Steps

NEEDS_STEPS = (
    "with by_speed, steps() decides which steps this worker takes; write `for step in optimizer.steps(total, "
    "scheduler)` and call step() once for each, or leave out by_speed if a trainer owns the loop"
)


class NoPacing:
    """Without `by_speed`, the script sees every step."""

    def begin(self, optimizer: Optimizer, total: int, shared: Sequence[object]) -> None:
        """Begin a loop over `steps()`."""

    def offer(self, step: int) -> Iterator[int]:
        """Yield a step to the script, or skip it."""
        yield step

    def check_step(self) -> None:
        """Note a call of `step()` or `skip()`."""

    def check_place(self, call: str) -> None:
        """Refuse a call that all workers must make, in a step that some may skip."""

    @contextmanager
    def meeting(self, call: str) -> Iterator[None]:
        """Enclose a call that averages the workers. Its time does not count as training."""
        yield


class Pacing(NoPacing):
    def __init__(self, steps: Steps, loop: UsersLoop) -> None:
        self.steps, self.worker, self.loop = steps, steps.stepper.worker, loop
        self.schedulers = Schedulers(steps.stepper.inner.optimizers)
        self._step: int | None = None  # that the script is in, or at which it has left its loop early
        self._is_due = False  # it has not called `step()` for it yet

    def begin(self, optimizer: Optimizer, total: int, shared: Sequence[object]) -> None:
        self.loop.common.add_total(total)
        self.schedulers.use(shared, has_scheduler(optimizer))

    def offer(self, step: int) -> Iterator[int]:
        self.loop.may_skip = self.schedulers.are_known
        self.worker.stopwatch.start()
        if self.loop.is_skipping:
            self.steps.pass_over()
            self.schedulers.step()
        else:
            self._step, self._is_due = step, True
            yield from (step,) if step in self.loop.common else self._watched(step)
        self._step, self._is_due = None, False
        self.worker.stopwatch.stop()

    def _watched(self, step: int) -> Iterator[int]:
        """Yield a step that other workers may skip."""
        collectives = foreign_collectives(self.worker.mesh.row)
        self.schedulers.mark()
        yield step
        if foreign_collectives(self.worker.mesh.row) != collectives:
            raise self._not_common("a collective of your own, such as all_reduce or barrier,", step)
        if self.steps.had_gradient and not self._is_due:  # after a bad batch, a loop may leave out its scheduler
            self.schedulers.compare(step)

    def check_step(self) -> None:
        if not self._is_due:
            raise LoopError(NEEDS_STEPS)
        self._is_due = False
        self.worker.steps_taken += 1

    def check_place(self, call: str) -> None:
        if self._step is not None and self._step not in self.loop.common:
            raise self._not_common(call, self._step)

    @contextmanager
    def meeting(self, call: str) -> Iterator[None]:
        self.check_place(call)
        peers, stepper = self.worker.peers, self.steps.stepper
        with self.worker.stopwatch.paused():
            if isinstance(peers, PresentPeers) and not (stepper.reduction.is_paused or stepper.is_closed):
                with stepper.watch:
                    with _failing_if_passed(peers.transport.membership, call):
                        peers.processes()  # without `elastic`, the `Watch` checks that all come
                    peers.processes()  # nobody goes on while another worker would still take that for a mistake
            yield

    def _not_common(self, call: str, step: int) -> LoopError:
        return LoopError(
            f"{call} was called at step={step}, but with by_speed, slower workers may skip that step; "
            f"call it {self.loop.common}"
        )


@contextmanager
def _failing_if_passed(team: Membership, call: str) -> Iterator[None]:
    """End a wait for a member that has gone on. That happens if a script counts the steps that it sees."""
    has_ended = threading.Event()

    def look() -> None:
        while not has_ended.wait(team.beat_s):
            with team.changed:  # a member that has left this worker out says so in the same heartbeat
                members = {rank: name for rank, name in team.reachable().items() if team.are_members(team.name, name)}
                ahead = [rank for rank, name in members.items() if team.links.peer(name).status["step"] > team.step]
            if ahead:
                team.failure = LoopError(
                    f"rank {team.rank} called {call} at step={team.step}, but rank {ahead[0]} went on without it; "
                    "with by_speed, decide by the step that steps() yields, and not by a counter of your own"
                )

    (thread := threading.Thread(target=look, name="distsgd meeting", daemon=True)).start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()
