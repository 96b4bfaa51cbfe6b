"""With local steps or `step_ahead`, a machine that fails takes its last work with it. The others make that up."""

from collections.abc import Collection
from dataclasses import dataclass, field

from distsgd.split_batch.quotas import Batch


@dataclass
class Debts:
    """The batches that may not have reached the common model yet, and those that are known to be lost."""

    unmerged: list[tuple[int, int, Batch]] = field(default_factory=list)  # each with its step and machine
    owed: list[Batch] = field(default_factory=list)

    @property
    def samples(self) -> int:
        return sum(map(len, self.owed))

    def settle(self, stayed: Collection[int], merged_steps: int) -> None:
        """Note that so many steps have reached the model, as far as their machines have `stayed`."""
        self.owed += [batch for _, rank, batch in self.unmerged if rank not in stayed]
        self.unmerged = [each for each in self.unmerged if each[1] in stayed and each[0] >= merged_steps]

    def note_arrival(self, step: int, ranks: Collection[int]) -> None:
        """Note that these machines' work of one step has reached the model."""
        self.unmerged = [each for each in self.unmerged if each[0] != step or each[1] not in ranks]

    def take(self, samples: int, may_cut: bool) -> list[Batch]:
        """Remove about so many samples from the debts, and return them."""
        taken = []
        while samples > 0 and self.owed:
            batch = self.owed.pop(0)
            if may_cut and len(batch) > samples:
                self.owed.insert(0, batch[samples:])
                batch = batch[:samples]
            taken.append(batch)
            samples -= len(batch)
        return taken
