"""The answer before a race has one: what `"auto"` would choose."""

import math
from dataclasses import replace
from functools import cached_property

from distsgd.core import choosing
from distsgd.core.choosing import Choice, Estimate
from distsgd.runner.planning.facts import facts_of
from distsgd.runner.planning.measuring import planned_shapes
from distsgd.runner.racing.candidates import ALONE, ONE_IN, RANK, Candidate
from distsgd.runner.racing.ladder import Point
from distsgd.runner.racing.race import Race
from distsgd.runner.racing.task import ONLY_REAL, composed, without
from distsgd.runner.report.formats import Cell, Column, Table


class Guess:
    """The best choice that the user's limits allow. Make it before the race, because it builds the user's model."""

    def __init__(self, race: Race) -> None:
        self.race, self.task, self.track = race, race.task, race.track
        shapes = planned_shapes([*without(self.task.typed, *ONLY_REAL), "gpus_per_node=1"], composed(self.task.typed))
        self.facts = facts_of(self.task.config, race.real_steps, shapes)
        if race.limits.seconds:  # the slowest machine decides how many steps fit
            self.facts = replace(self.facts, total_steps=math.ceil(race.limits.seconds / self.facts.step_s))
        self.untuned = max(self.task.optimizers(), key=lambda each: each.optimizer == "adamw_matrices")
        usual = replace(self.facts, step_s=self.task.gradient_s)  # one machine is not the slow one
        self.ranked = [choosing.estimate(each.choice, usual, each.step_s) for each in choosing.ranked(self.facts)]
        self.is_limited = any(each.choice.method in race.methods for each in self.ranked)

    @property
    def alone(self) -> Candidate:
        return self.race.alone if self.race.alone.optimizer else self.untuned

    @cached_property
    def best(self) -> Estimate | None:
        """The best choice for several machines."""
        too_big = set()
        for each in self.ranked:
            choice, kind = each.choice, (each.choice.method, each.choice.compression)
            is_wanted = not self.is_limited or choice.method in self.race.methods or choice == Choice()
            if is_wanted and kind not in too_big and self.race.limits.allow(self._pace(each)):
                if self.track.fits(self._candidate(choice)):
                    return each
                too_big.add(kind)
        return None

    @property
    def winner(self) -> Candidate:
        return self._candidate(self.best.choice) if self.best and self.best.pays else self.alone

    @property
    def pace(self) -> Point:
        """One step of the winner, with the time that failures cost."""
        step = self._pace(self.best) if self.best and self.best.pays else Point(1, self.task.gradient_s, 0, math.nan)
        outlook = self.track.outlook(self.winner)
        return step._replace(seconds=step.seconds / outlook.share) if outlook else step

    def _candidate(self, choice: Choice) -> Candidate:
        settings = {f"algorithm.{key}": value for key, value in choice.settings.items()}
        settings |= {"compression": choice.compression or "none", RANK: choice.rank or "none"}
        settings[ONE_IN] = choice.one_in or "none"
        return replace(self.alone, method=choice.method).but(settings)

    def _pace(self, estimate: Estimate) -> Point:
        choice, workers = estimate.choice, self.facts.workers
        models = choosing.traffic(choice, self.facts) * 2 * (workers - 1) / workers / (choice.period or 1)
        return Point(1, estimate.step_s, models * self.task.config.cost["message_bytes"], math.nan)

    @property
    def is_outdated(self) -> bool:
        """Whether the race has ended a round or tried a candidate of this kind, and so knows better."""
        tried = {heat.candidate.kind for heat in self.track.results if heat.candidate.method != ALONE}
        return bool(tried) and (not self.race.stage.startswith("round 1") or self.winner.kind in tried)

    @property
    def needs_offload(self) -> bool:
        return self.track.needs_offload(self.winner)

    def sentence(self) -> str:
        name = self.winner.title + " with offload=true" * self.needs_offload
        advice = f'Use {name}. This follows from the rules of "auto", not yet from your data.'
        if warning := self.track.none_fits:
            advice = f"{warning} With enough memory: {advice}"
        return f"Provisional: {advice} {self.race.progress}"

    def table(self) -> Table:
        shown = [each for each in self.ranked if each == self.best or each.choice == Choice()]
        rows = [[Cell(each.choice.title), Cell(each.step_s), Cell(each.in_words)] for each in shown]
        rows.insert(0 if self.winner == self.alone else len(rows), [Cell(ALONE), Cell(self.task.gradient_s), Cell("1")])
        columns = [
            Column("method", "method"),
            Column("step_s", "step (ms)", "milliseconds"),
            Column("speedup", "expected speed-up"),
        ]
        notes = ["The speed-up is over one machine, to the same loss and without failures. No race has confirmed it."]
        if self.race.methods and not self.is_limited:
            notes.append('The rules of "auto" know none of your --methods, so this answer ignores that option.')
        title = f"Estimates for {self.facts.total_steps:,} steps on {self.facts.workers} machines"
        return Table(title, columns, rows, [*notes, *self.task.notes()])
