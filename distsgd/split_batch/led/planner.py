"""Divides a step among the machines that are on time. It keeps to the sizes that it has used before."""

from collections.abc import Sequence

from distsgd.split_batch.quotas import CLEAR, Deal, Machine, Step

CHANGE_STEPS = 1.0  # new sizes may cost as much: kernels are chosen anew, and a loader's workers start again


class Planner:
    """The last deal of each team."""

    def __init__(self) -> None:
        self._deals: dict[object, Deal] = {}
        self._lost_s: dict[object, float] = {}  # since a deal has ceased to be the best

    def deal(self, machines: Sequence[Machine], step: Step, round_steps: int) -> Deal:
        """The first machine is in it even without samples. Its loader delivers `round_steps` batches at once."""
        key = step, *(each[:3] for each in machines)
        best = _without_idle(Deal.best(machines, step))
        if len(machines) == 1:  # those that follow compare themselves with its latest speed
            return best
        old = self._deals.setdefault(key, best)
        old_s = old.seconds([each for each in machines if each.rank in old.ranks])
        lost_s = self._lost_s.pop(key, 0.0) + old_s - best.seconds()
        if best.seconds() >= CLEAR * old_s:
            return old
        if lost_s < CHANGE_STEPS * round_steps * best.seconds():
            self._lost_s[key] = lost_s
            return old
        self._deals[key] = best
        return best


def _without_idle(deal: Deal) -> Deal:
    first, *added = deal.machines
    quotas = deal.quotas()
    return deal._replace(machines=(first, *(each for each in added if quotas[each.rank])))
