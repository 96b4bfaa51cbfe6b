"""How long the first machine waits for added machines, and when it gives them work. Nothing here reads a clock.

It may lose what a machine has saved it before, and a small part of its own time. So no machine can harm it by more.
"""

import math
from collections import defaultdict, deque
from collections.abc import Collection
from dataclasses import dataclass, field

ALLOWANCE = 0.015  # of the first machine's time, for all added machines together
MOST_STEPS = 20  # a machine's credit is worth at most so many steps, or
MOST_S = 10.0
DEBT_STEPS = 1  # one that is on time, but has cost so many steps beyond its credit, is sent away
LEAST_DEBT_S = 0.5
GRACE = 0.25  # of the time that the first machine would need for the late samples
LEAST_GRACE_S = 0.05  # an operating system may always take so long
LEAST_BETWEEN_STEPS_S = 0.01
LEAST_BEFORE_REPEAT_S = 1.0
RECENT = 8  # steps


@dataclass
class Account:
    """What one added machine has saved the first one, less what it has cost. It outlasts the machine's restarts."""

    credit_s: float = 0.0
    is_resting: bool = False  # it has missed a step, and gets no work until its credit has recovered
    forgiven_s: float = 0.0  # the debt with which it began to rest
    is_joining: bool = False  # it has not worked since it was let in
    joining_s: float = 0.0  # what that has cost. It is no debt, but puts off the machine's next return
    pause_s: float = 0.0  # until then
    cost_s: float = 0.0  # the largest recent charge
    waits_s: deque[float] = field(default_factory=lambda: deque(maxlen=RECENT))

    def rest(self) -> None:
        self.is_resting = self.credit_s < 0
        self.forgiven_s = max(0.0, -self.credit_s)


class Accounts:
    """Those of all added machines, by rank."""

    def __init__(self) -> None:
        self._all: dict[int, Account] = defaultdict(Account)
        self._waits_s: dict[frozenset[int], float] = {frozenset(): 0.0}  # in a step, by the added machines at work

    def __getitem__(self, rank: int) -> Account:
        return self._all[rank]

    @property
    def held_back(self) -> list[int]:
        """The machines that must not join now."""
        unpaid = [rank for rank, each in self._all.items() if each.pause_s > 0 and each.credit_s < each.joining_s]
        return unpaid + [rank for rank, each in self._all.items() if each.is_resting]

    def begin_joining(self, ranks: Collection[int]) -> None:
        """A machine with credit pays for its last return now."""
        for each in map(self.__getitem__, ranks):
            each.credit_s -= each.joining_s * (each.pause_s > 0)
            each.is_joining = True
            each.joining_s = each.pause_s = 0.0

    def charge_copy(self, ranks: Collection[int], seconds: float) -> None:
        for rank in ranks:
            if (each := self[rank]).is_joining:
                each.joining_s += seconds / len(ranks)
                each.pause_s += seconds / len(ranks) / ALLOWANCE
            else:
                self.charge([rank], seconds / len(ranks))

    def may_work(self, rank: int, step_s: float) -> bool:
        """While all together are in debt, only a machine that could pay for its own miss gets the chance of one."""
        own = self[rank]
        are_in_debt = sum(each.credit_s for each in self._all.values()) < -DEBT_STEPS * step_s
        return not own.is_resting and (own.credit_s > step_s or not are_in_debt)

    def pass_time(self, seconds: float, step_s: float) -> None:
        """`step_s` is a step's time on the first machine alone."""
        for each in self._all.values():
            each.credit_s = min(each.credit_s + ALLOWANCE * seconds / len(self._all), max(MOST_STEPS * step_s, MOST_S))
            each.pause_s -= seconds / len(self._all)
            if each.credit_s >= 0:
                each.rest()

    def charge(self, ranks: Collection[int], seconds: float) -> None:
        for rank in ranks:
            self[rank].credit_s -= seconds / len(ranks)
            self[rank].cost_s = max(self[rank].cost_s / 2, seconds)

    def note_miss(self, ranks: Collection[int], lost_s: float) -> None:
        self.charge(ranks, lost_s)
        for rank in ranks:
            self[rank].is_joining = False
            self[rank].rest()

    def note_help(self, savings_s: dict[int, float], saving_s: float, waited_s: float) -> None:
        """Each machine has shortened the computing by its `savings_s`, and all together by `saving_s`."""
        team = frozenset(savings_s)
        for rank, own_s in savings_s.items():
            caused_s = waited_s - self._waits_s.get(team - {rank}, waited_s)
            self.charge([rank], -min(own_s - caused_s, (saving_s - waited_s) / len(team)))
            self[rank].waits_s.append(waited_s)
            self[rank].is_joining = False
        usual_s = self._waits_s.get(team, waited_s)
        self._waits_s[team] = usual_s + (waited_s - usual_s) / RECENT

    def most_costly(self, ranks: Collection[int], step_s: float) -> int | None:
        """Return a machine that must go. The others start afresh, because they may have suffered from it."""
        limit_s = max(DEBT_STEPS * step_s, LEAST_DEBT_S)
        worst = min(ranks, key=lambda rank: (self[rank].credit_s + self[rank].forgiven_s, -rank), default=None)
        if worst is None or self[worst].credit_s + self[worst].forgiven_s >= -limit_s:
            return None
        for rank in ranks:
            if rank != worst and not self[rank].is_resting:
                self[rank].credit_s = max(0.0, self[rank].credit_s)
        return worst

    def patience_s(self, ranks: Collection[int], expected_s: float, redo_s: float, repeats: bool) -> float:
        """Return how long a step waits for these machines. Without them, it would take `redo_s` longer.

        If the script `repeats` a step for that, it may log its batch twice. So that is worth more patience.
        """
        usual_s = max([expected_s, *(each for rank in ranks for each in self[rank].waits_s)])
        if not repeats:
            return usual_s + max(GRACE * redo_s, LEAST_GRACE_S)
        credit_s = min((self[rank].credit_s for rank in ranks), default=math.inf)
        return usual_s + max(redo_s, credit_s / 2, LEAST_BEFORE_REPEAT_S)
