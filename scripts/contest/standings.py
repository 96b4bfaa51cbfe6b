"""Chooses each contestant's settings with one seed, and times them with the others."""

import math
from dataclasses import dataclass
from functools import cache, cached_property

from configuring import configure

from contest.kept import Kept
from contest.referee import Result
from contest.rules import (
    ALONE,
    ALONE_STEPS,
    AUTO,
    BUCKET_MB,
    FIXED,
    GRADIENT_S,
    LENGTH,
    MODEL_BYTES,
    SEEDS,
    TUNING_SEED,
    TUNING_STEPS,
    WORKERS,
    Entry,
    Links,
    Run,
    entries,
    link_factor,
)
from distsgd.core.choosing import Choice
from distsgd.runner.planning.clock import Accumulated
from distsgd.runner.racing import ladder


@cache
def simulated_step_s(choice: Choice, accumulation: int, links: Links) -> float:
    """Return the simulator's time per gradient, without failures. TCP's headers take 4.4 % of an emulated link."""
    typed = f"""launcher=simulated problem=none cluster=10gbe nodes={WORKERS} gpus_per_node=1 device=cpu
        cluster.inter.efficiency=0.956 cost.compress_on=cpu cost.seconds_per_gradient={GRADIENT_S}
        cost.message_bytes={MODEL_BYTES} cost.bucket_bytes={BUCKET_MB << 20}
        ++cost.network={{_target_:distsgd.models.gpt,shape:[{LENGTH}],classes:256}}"""
    bandwidth = links.bandwidth * link_factor(choice.rank)
    return Accumulated(configure(*typed.split(), *choice.words), accumulation).step_s(bandwidth)


@dataclass
class Standings:
    kept: Kept

    @cached_property
    def alone(self) -> Entry:
        return min(entries(ALONE), key=self._loss_alone)

    @cached_property
    def lr(self) -> float:
        """One machine's best rate without accumulation. The others start from it."""
        return min((entry for entry in entries(ALONE) if entry.accumulation == 1), key=self._loss_alone).lr

    def _loss_alone(self, entry: Entry) -> float:
        return self.kept.result(Run(entry, ALONE_STEPS)).loss

    def alone_points(self, seed: int) -> list[ladder.Point]:
        runs = [Run(self.alone, round(share * ALONE_STEPS), seed) for share in (0.25, 0.5, 1, 1.5)]
        return [ladder.Point(run.steps, 0, 0, self.kept.result(run).loss) for run in runs]

    def alone_steps(self, loss: float, seed: int) -> float:
        """Return the steps that one machine needs for a loss, from complete runs of several lengths."""
        return ladder.at_loss(self.alone_points(seed), loss).steps

    def steps_saved(self, entry: Entry) -> float:
        """Return how many times as many steps one machine needs, with the tuning seed."""
        return self.alone_steps(self.kept.result(Run(entry, TUNING_STEPS)).loss, TUNING_SEED) / TUNING_STEPS

    def steps_for(self, entry: Entry) -> int:
        """Return the steps that should reach one machine's loss, in whole periods."""
        return math.ceil(ALONE_STEPS / self.steps_saved(entry) / entry.period) * entry.period

    def predicted(self, entry: Entry, links: Links) -> float:
        """Return the speed-up over one machine that tuning and the simulator predict."""
        step_s = simulated_step_s(entry.choice, entry.accumulation, Links(links.megabits))
        return self.steps_saved(entry) * GRADIENT_S / step_s

    def best(self, contestant: str, links: Links) -> Entry:
        if contestant == AUTO:  # it is not tuned
            return Entry(AUTO, self.lr)
        return max(entries(contestant, self.lr), key=lambda entry: self.predicted(entry, links))

    @cached_property
    def alone_s(self) -> float:
        """The time of one machine. It does not depend on the seed."""
        return self.kept.result(Run(self.alone, ALONE_STEPS, SEEDS[0], Links(10_000))).seconds

    def timed(self, contestant: str, links: Links, seed: int) -> Result:
        """The run is as long as it should need for one machine's loss, because its schedule must know its length.

        If it was stopped with the first seed, that result stands for all seeds.
        """
        entry, guide = self.best(contestant, links), self.best(FIXED if contestant == AUTO else contestant, links)
        steps = self.steps_for(guide)
        first = self.kept.result(Run(entry, steps, SEEDS[0], links), self.alone_s)
        return first if first.steps_done < steps else self.kept.result(Run(entry, steps, seed, links), self.alone_s)

    def measured(self, contestant: str, links: Links, seed: int) -> float | None:
        """Return the speed-up to the loss at which a timed run ends, or None if it has not reached any in time."""
        result = self.timed(contestant, links, seed)
        if result.loss == math.inf:
            return None
        return self.alone_steps(result.loss, seed) / ALONE_STEPS * self.alone_s / result.seconds
