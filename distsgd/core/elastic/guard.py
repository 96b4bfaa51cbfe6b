"""Makes a worker leave before it sends values that would ruin the others. To them, that is like its death.

Each worker measures its own values. Only if they are unusual does it ask the others for the size of theirs, and wait.
So a healthy training needs almost no messages for this. `soundness` has the rule.
"""

import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

import torch
from torch import Tensor

from distsgd.core.elastic import soundness
from distsgd.core.elastic.activity import Stage
from distsgd.core.elastic.connections import Key, Peer
from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.soundness import BUFFERS, GRADIENT, WEIGHTS, Size, Values, size_of
from distsgd.core.faults import Faults

SOUND_ROUNDS = 10  # after so many, a worker's earlier faults are forgotten
HANDOVER = "handover"
Model = tuple[Tensor, Iterable[Tensor]]  # the weights and the buffers


class Verdict(NamedTuple):
    """The result of a check. With a `fault`, `median` is the size of the others' values."""

    fault: str | None
    size: Size
    median: float = 0.0


class Guard:
    """All processes of a worker call each method together, and all workers make the same checks.

    `before_waiting` lets this worker's open sums go on, because the others may need them to reach the check.
    """

    def __init__(self, membership: Membership, faults: Faults, before_waiting: Callable[[], object]) -> None:
        self.membership, self.local, self.faults = membership, membership.local, faults
        self.usual: dict[str, float] = {}  # by check: the first size, or the others' when they were last asked
        self.may_leave = membership.settings.size > 1  # a run that needs all its workers clears this
        self.has_scaler = False  # a GradScaler skips a step whose mean gradient is not finite
        self._latest: dict[str, tuple[int, Size | None]] = {}  # by check, with its step
        self._passed = -1  # no more checks will come for this step
        self._rounds = Counter[str]()
        self._questions = self._unanswered = 0
        self._has_said = False
        self._gradient_at = self._overflow_at = -1
        self._hard_steps = range(0)
        self._before_waiting, self._pass_on = before_waiting, membership.on_message
        with membership.changed:
            membership.on_message = self._received
            self._serve_all()

    def begin(self, step: int, usual: dict[str, float]) -> None:
        """Note that this worker has taken the state of the training."""
        self.usual, self.faults.is_spoiled = dict(usual), False
        with self.membership.changed:
            self._passed = step
            self._serve_all()

    def check(
        self, values: Values, part: str, tensors: Iterable[Tensor], step: int, ranks: Collection[int] | None = None
    ) -> None:
        """Leave the training if these tensors are at fault. `part` tells the checks of one step apart."""
        if fault := self._fault(values, part, tensors, step, ranks).fault:
            self._leave(fault)

    def check_gradient(
        self, part: str, tensors: Sequence[Tensor], step: int, ranks: Collection[int], weights: Iterable[Tensor]
    ) -> None:
        """Like `check`, but an overflow is left to the GradScaler, as long as a lower scale may help.

        A script that clips expects hard batches. Their gradient is scaled down in place to the size of the others',
        because we only know that the script edits the mean, and not that this would make it harmless.
        """
        if self._gradient_at not in (step, self._overflow_at):
            self.faults.overflows = 0
        self._gradient_at = step
        fault, size, median = self._fault(GRADIENT, part, tensors, step, ranks)
        if fault and size.flaws and self.has_scaler and self.local.all(not size_of(weights).has_nan):
            self.faults.overflows += self._overflow_at != step
            self._overflow_at = step
            if self.faults.overflows <= soundness.MOST_OVERFLOWS:
                return
        if fault and not size.flaws and self._is_hard_batch(step):
            for each in tensors:
                each.mul_(median / size.largest)
        elif fault:
            self._leave(fault)

    def _is_hard_batch(self, step: int) -> bool:
        """Count a huge but finite gradient. Too many steps in a row with one are a fault."""
        first = self._hard_steps.start if self._hard_steps and step <= self._hard_steps.stop else step
        self._hard_steps = range(first, step + 1)
        return self.local.all(self.faults.may_clip and len(self._hard_steps) <= soundness.MOST_HARD_STEPS)

    def may_hand_over(self, model: Callable[[], Model] | None, step: int) -> bool:
        """Check the model before it is handed over or saved.

        Call this between any two steps, with None if neither is due. Another worker may see that differently.
        """
        team, unanswered = self.membership, self._unanswered
        if model is None:
            for values in (WEIGHTS, BUFFERS):
                self._publish(f"{values.name} {HANDOVER}", step, None)
            return False
        x, buffers = model()
        self.check(WEIGHTS, HANDOVER, [x], step)
        self.check(BUFFERS, HANDOVER, buffers, step)
        _, size = self._latest.get(f"{WEIGHTS.name} {HANDOVER}", (step, None))
        team.has_nan = bool(size and size.has_nan)
        return self.local.all(team.is_member and unanswered == self._unanswered)

    def doubts(self, x: Tensor) -> bool:
        """Return whether these weights look wrong, if there is no time to ask. They get one more factor of room."""
        size, usual = size_of([x]), [each for name, each in self.usual.items() if name.startswith(WEIGHTS.name)]
        limit = WEIGHTS.factor * soundness.limit_of(WEIGHTS, max(usual, default=math.inf))
        return bool(self._others() and (size.has_nan or size.largest > limit))

    def _fault(
        self, values: Values, part: str, tensors: Iterable[Tensor], step: int, ranks: Collection[int] | None
    ) -> Verdict:
        """The first process decides, by the largest size of all processes."""
        if not self.may_leave:
            return Verdict(None, Size())
        name, size = f"{values.name} {part}", size_of(tensors)
        limit = soundness.limit_of(values, usual := self.usual.get(name, 0.0))
        if self.local.size > 1:
            rows = self.local.rows(torch.tensor([[*size, limit]], dtype=torch.float64, device="cpu"))
            size, limit = Size(*rows[:, :-1].amax(0).tolist()), float(rows[0, -1])
        self._publish(name, step, size)
        self.membership.activity.begun = max(self.membership.activity.begun, step)
        self._rounds[name] += part != HANDOVER
        if not size.flaws and size.largest <= limit:
            self.usual[name] = usual or size.largest
            return Verdict(None, size)
        self._before_waiting()
        others = self._ask(name, step, ranks) if self.local.rank == 0 else []
        verdict = (
            soundness.fault_of(size, others, values, usual),
            soundness.median_of(others),
            self.membership.is_member,
        )
        fault, median, could_ask = self.local.of_first(verdict)
        if fault:
            return Verdict(f"had {fault} in its {values.name} at step {step}", size, median)
        if not could_ask:  # so no process may send these values
            self.withdraw("left")
            return Verdict(None, size)
        self.usual[name] = max(usual, soundness.median_of(others))
        if size.has_nan and not self._has_said and not (values is GRADIENT and self.has_scaler):
            self._has_said = True
            self.membership.settings.say(f"has NaN in its {values.name} at step {step}, and finds no worker without")
        return Verdict(None, size)

    def _others(self, ranks: Collection[int] | None = None) -> list[Peer]:
        team = self.membership
        members = team.current().members.items()
        return [team.links.peer(name) for rank, name in members if rank != team.rank and (not ranks or rank in ranks)]

    def _ask(self, name: str, step: int, ranks: Collection[int] | None) -> list[Size]:
        self._questions += 1
        team, asked, key = self.membership, self._others(ranks), ("size", self._questions)
        for peer in asked:
            team.links.send(peer.name, ("which size", self._questions), [name, step])

        def answers() -> list[Size] | None:
            present = [peer for peer in asked if team.are_members(team.name, peer.name) and team.works_with(peer.name)]
            if any(key not in peer.inbox for peer in present):
                return None
            return [Size(*answer) for peer in present if (answer := peer.inbox.pop(key))]

        sizes = team.wait(answers, "the size of the others' values")
        self._unanswered += bool(asked and not sizes)
        return sizes

    def _leave(self, why: str) -> None:
        team = self.membership
        pause_s = self.faults.count(had_recovered=max(self._rounds.values()) > SOUND_ROUNDS)
        pause = f" after {pause_s:g} s, because this keeps happening. Check its data and its hardware" * bool(pause_s)
        team.settings.say(f"{why}, so it is left out. It gets the state of the others{pause}")
        self.withdraw(why)

    def withdraw(self, why: str) -> None:
        team, self.may_leave = self.membership, False
        team.reach(Stage.EXCLUDED)  # or it would take the others for dead when they hang up
        self.local.all(True)
        team.use_team(None)
        for peer in (others := self._others()):
            team.links.send(peer.name, ("leaves",), [why])
        team.wait(lambda: not team.is_member or all(map(team.is_silent, others)) or None, "the others to go on")
        team.leave_out([team.name], why)
        team.update_replicas()

    # -- answering. The connections' threads do that too, because this worker may be waiting for the one that asks -----

    def _publish(self, name: str, step: int, size: Size | None) -> None:
        with self.membership.changed:
            self._latest[name], self._passed = (step, size), max(self._passed, step - 1)
            self._serve_all()

    def _received(self, peer: Peer, key: Key) -> None:
        self._pass_on(peer, key)
        self._serve(peer, key)

    def _serve_all(self) -> None:
        for peer in [*self.membership.links.peers.values()]:
            for key in [*peer.inbox]:
                self._serve(peer, key)

    def _serve(self, peer: Peer, key: Key) -> None:
        team = self.membership
        if key[0] == "leaves":
            [why], ranks = peer.inbox.pop(key), {name: rank for rank, name in team.view.members.items()}
            if team.stage is Stage.ENDING and peer.name in ranks:  # the membership no longer reports who leaves
                team.settings.say_soon(f"leaves out worker {ranks[peer.name]}, which {why}")
            team.leave_out([peer.name], why)
        elif key[0] == "which size" and key in peer.inbox:
            name, step = peer.inbox[key]
            reached, size = self._latest.get(name, (-1, None))
            if max(reached, self._passed) >= step:
                del peer.inbox[key]
                team.links.send(peer.name, ("size", key[1]), size if size and reached >= step else ())
