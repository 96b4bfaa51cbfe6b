"""Finds out where a restarted script is, if it has resumed from a checkpoint of its own."""

from collections.abc import Sequence
from typing import Any

from torch.optim import Optimizer

from distsgd.core.variables import COUNTERS, counts_named
from distsgd.errors import require
from distsgd.integrations.script_loop.feeds import Feed

EPOCH = "epoch", "current_epoch", "cur_epoch", "epoch_idx", "ep"
STEP = *COUNTERS, "iter_num", "step", "steps", "iteration", "it", "iter", "step_count"
AGAIN = "start it without its own resuming, which distsgd does for it; or begin a run with a new name"
RESUMED = *EPOCH, "iter_num", "has_state"  # unlike a variable named step, these only differ if a script has resumed
OTHER_START = (
    "has not resumed from the same checkpoint as on the machine that began this training",
    "give all machines the same checkpoint of your script, and repeat the command",
)


class Progress:
    """The script's own counters at the first and at the latest step of the training. All machines share them."""

    def __init__(self, feed: Feed, optimizers: Sequence[Optimizer], takes_epochs: bool, per_epoch: int | None) -> None:
        self.feed = feed
        self.takes_epochs = takes_epochs
        self.per_epoch = per_epoch  # batches
        self.own = self._counts() | {"has_state": any(each.state for each in optimizers)}
        self.first = self.latest = self.own
        self.batches = 0  # at that latest step

    def _counts(self) -> dict[str, int]:
        return counts_named((*EPOCH, *STEP))

    def note(self) -> None:
        """Call this just before a step begins."""
        self.latest = self._counts()
        self.batches = self.feed.position.batches

    def state_dict(self) -> dict[str, Any]:
        return {"first": self.first, "latest": self.latest, "batches": self.batches}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        vars(self).update(state)

    def resumed_at(self) -> int:
        """Return the batches that were behind this script when it began."""
        ahead = {name: count - self.first.get(name, count) for name, count in self.own.items()}
        if not self.feed.position.batches:
            require(not any(map(ahead.get, RESUMED)), "the script", ..., *OTHER_START)
            return 0
        if not any(ahead.values()):
            return 0
        places = [ahead[name] * self.per_epoch for name in EPOCH if name in ahead and self.per_epoch]
        if not (places and self.takes_epochs):
            moved = {name: self.latest.get(name, 0) - self.first[name] for name in STEP if ahead.get(name)}
            places = [round(ahead[name] * self.batches / count) for name, count in moved.items() if count > 0]
        is_before = ahead["has_state"] < 0 or (places and places[0] < 0)
        require(not is_before, "the script", ..., *OTHER_START)
        problem = "has resumed from its own checkpoint, and has no variable such as epoch or step that tells its place"
        require(places, "the script", ..., problem, AGAIN)
        problem = f"has resumed at batch {places[0]:,}, but this training is at batch {self.feed.position.batches:,}"
        require(places[0] <= self.feed.position.batches, "the script", ..., problem, AGAIN)
        return places[0]
