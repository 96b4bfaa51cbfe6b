"""The result of a race: the recommendation, a table, a figure, and what they rest on."""

import math
from pathlib import Path
from statistics import fmean, stdev

import matplotlib as mpl
from matplotlib.figure import Figure

from distsgd.runner.cluster import make
from distsgd.runner.cluster.caveats import caveats
from distsgd.runner.cluster.codecs import described
from distsgd.runner.identity import chosen
from distsgd.runner.planning import memory
from distsgd.runner.planning.plan import speed
from distsgd.runner.racing.candidates import ALONE, SHARES, Candidate
from distsgd.runner.racing.ladder import Point
from distsgd.runner.racing.race import TOO_BIG, TOO_LARGE, TOO_SLOW, Final, Race
from distsgd.runner.report.formats import Cell, Column, Table
from distsgd.runner.report.labels import Labels
from distsgd.runner.report.looks import STYLE, add_legend, show_spent
from distsgd.runner.runs.metrics import bytes_written

CLEAR = 1.1  # a smaller lead is within the error of a race


class Answer:
    def __init__(self, race: Race, final: Final) -> None:
        self.race, self.task, self.track = race, race.task, race.track
        self.seconds = {each: [x.seconds if x else math.inf for x in points] for each, points in final.items()}
        self.means = {each: _mean([*filter(None, points)]) for each, points in final.items() if all(points)}
        self.ranked = sorted(final, key=lambda each: fmean(self.seconds[each]))
        several = [each for each in self.ranked if each in self.means and each != race.alone]
        self.eligible = [each for each in several if race.limits.allow(self.means[each]) and race.track.fits(each)]
        self.winner = next((each for each in self.eligible if self.beats(each, race.alone)), race.alone)
        plain = race.allreduce
        if plain in self.eligible and self.beats(plain, race.alone) and fmean(self.ratios(self.winner, plain)) < CLEAR:
            self.winner = plain  # it has nothing to tune

    def ratios(self, one: Candidate, other: Candidate) -> list[float]:
        """Return how many times as fast `one` is as `other`, by seed."""
        return [slow / fast for fast, slow in zip(self.seconds[one], self.seconds[other], strict=True)]

    def beats(self, one: Candidate, other: Candidate) -> bool:
        return min(ratios := self.ratios(one, other)) > 1 and fmean(ratios) >= CLEAR

    @property
    def needs_offload(self) -> bool:
        """Whether the winner fits into a GPU only with offload."""
        return self.track.needs_offload(self.winner)

    @property
    def pace(self) -> Point:
        """A run that gives the winner's time per step. A winner that missed the target is always "one machine"."""
        return self.means.get(self.winner) or self.race.reference[-1]

    def sentence(self) -> str:
        advice = self._advice()
        if warning := self.race.track.none_fits:
            advice = f"{warning} With enough memory: {advice}"
        if self.race.is_finished:
            return advice
        untried = ", ".join(sorted(self.race.untried))
        missing = f", without {untried}" if untried else ""
        return f"Provisional{missing}: {advice} {self.race.progress}"

    def _advice(self) -> str:
        alone, allreduce, nodes = self.race.alone, self.race.allreduce, self.task.config.nodes
        if self.winner != alone:
            others = [self._against(self.winner, each) for each in (alone, allreduce) if each != self.winner]
            is_given = self.task.has_typed("optimizer") or self.task.pretrained_optimizer
            settings = [] if is_given else [f"optimizer={self.winner.optimizer}"]
            settings += ["offload=true"] if self.needs_offload else []
            used = f"{self.winner.title} with {' '.join(settings)}" if settings else self.winner.title
            return f"Use {used}: it is {' and '.join(others)}."
        why = f"no method on {nodes} machines reached its loss within the limits"
        if best := next(iter(self.eligible), None):
            why = f"the best that raced on {nodes} machines, {best.title}, is only {self._against(best, alone)}"
            why += ", and it must win with every seed" if fmean(self.ratios(best, alone)) >= CLEAR else ""
        elif alone not in self.means:
            return "There is no winner, because even one machine missed the target. Add --minutes, or raise --target."
        longest = self.race.longest_interval
        is_slow = 4 * min(SHARES.values()) * self.task.sync_steps > longest  # workers wait a fifth of the time
        if is_slow or TOO_LARGE in self.race.dropped.values():
            return (
                f"Use one machine for a short run: {why}. A long run may gain from periods above {longest} steps, "
                "but this race was too short to try them; add --minutes."
            )
        return f"Use one machine: {why}."

    def _against(self, one: Candidate, other: Candidate) -> str:
        name = "AllReduce" if other == self.race.allreduce else other.title
        if other not in self.means:
            missed, seeds = self.seconds[other].count(math.inf), len(self.seconds[other])
            return f"more reliable than {name}, which missed the target with {missed} of {seeds} seeds"
        ratios = self.ratios(one, other)
        spread = (
            f"{_short(min(ratios))} to {_short(max(ratios))} over {len(ratios)} seeds" if ratios[1:] else "one seed"
        )
        return f"{_short(self.means[other].seconds / self.means[one].seconds)} times as fast as {name} ({spread})"

    @property
    def title(self) -> str:
        config = self.task.config
        links = speed(config.cluster["inter"]["bandwidth"])
        where = f"{config.nodes} machines with {links} links" + (" and failures" if self.race.track.hazard else "")
        return f"Simulated time to a loss of {self.race.target:.3f} on {where}"

    def table(self) -> Table:
        columns = [
            Column("method", "method"),
            Column("time_s", "time (s)", "seconds", measured=True),
            Column("steps", "steps", "count", spare=1),
            Column("bytes_sent", "sent per machine", "bytes", spare=1),
            Column("lr", "learning rate", "count"),
            *memory.columns(gpu_bytes := self.race.track.gpu_bytes),
        ]
        if self.race.track.hazard:
            columns += [Column("lost_to_failures", "lost to failures (%)", "share"), Column("strategy", "strategy")]
        rows, footprints = [], {each: self.race.track.footprint(each) for each in self.ranked}
        for each in self.ranked:
            mean, seconds = self.means.get(each), self.seconds[each]
            time = Cell(fmean(seconds), stdev(seconds) if mean and seconds[1:] else None, len(seconds))
            rest = (round(mean.steps), mean.bytes_sent) if mean else (None, None)
            rows.append([Cell(each.title), time, *map(Cell, rest), Cell(each.lr)])
            rows[-1] += map(Cell, memory.values(footprints[each], gpu_bytes))
            if outlook := self.race.track.outlook(each):
                rows[-1] += [Cell(1 - outlook.share), Cell(outlook.setting)]
        on_memory = memory.notes([(each.title, footprint) for each, footprint in footprints.items()], gpu_bytes)
        return Table(self.title, columns, rows, [*self._grounds(), *on_memory, *self._omissions()])

    def _grounds(self) -> list[str]:
        task, config, notes = self.task, self.task.config, []
        if not self.race.timed:
            notes.append("The times are estimates from short runs with one seed.")
        if self.winner != self.race.alone and (others := [each for each in self.eligible if each != self.winner]):
            if self.beats(self.winner, others[0]):
                notes.append(f"The winner is {self._against(self.winner, others[0])}.")
            else:
                notes.append(f"The race cannot tell the winner from {others[0].title}: either will do.")
        if len(self.means) < len(self.ranked):
            notes.append("Never means that a seed diverged, or missed the target in twice the steps of one machine.")
        shared = self.race.alone.optimizer
        model = f"model={chosen(config, 'model')} with {task.parameters:,} parameters"
        notes.append(f"All trained {model}, batch_size={config.batch_size} and optimizer={shared}.")
        notes += [f"Only {x.title} used optimizer={x.optimizer}." for x in self.ranked if x.optimizer != shared]
        if task.is_stand_in and not task.pretrained_optimizer:
            notes.append(
                f"Your model is {task.shrinkage:,.{1 if task.shrinkage < 10 else 0}f} times as large. Only its time "
                "and message size were used, so tune its learning rate yourself."
            )
        if task.is_stand_in and self.winner.get("compression") == "power_sgd":
            notes.append("A small model can flatter PowerSGD by a fifth, so also try the next method in the table.")
        notes += [*task.notes(), *self._real_run()]
        if (alone := self.means.get(self.race.alone)) and (together := self.means.get(self.race.allreduce)):
            notes.append(
                f"On infinitely fast links, AllReduce would be {_short(alone.steps / together.steps)} times as fast as "
                "one machine. Longer runs usually gain more and allow longer periods."
            )
        if hazard := self.race.track.hazard:
            notes += ["The runs had no failures. Their times include what the better strategy loses on average."]
            notes += hazard.notes()
        ping_ms = 2e3 * config.cluster["inter"]["latency_s"]
        ping = "the regions' ping times" if config.cluster.get("regions") else f"a ping time of {ping_ms:g} ms"
        notes.append(f"The clock assumes {ping}. It leaves out the optimizer's step.")
        notes.append(described(make.cost(config)))
        return notes + [f"{note}." for note in caveats(config)]

    def _real_run(self) -> list[str]:
        (larger, share), notes = self.task.real_batch(), []
        if self.task.is_stand_in and larger >= 2:
            notes.append(
                f"The real run's batches are {larger:.0f} times as large as the raced ones. If doubling them would "
                "hardly save steps on one machine, then more machines will not pay either."
            )
        if self.race.limits.seconds and self.winner in self.means:
            machines = 1 if self.winner == self.race.alone else self.task.config.nodes
            epochs = self.race.limits.real_steps(self.means[self.winner]) * machines * share
            notes.append(f"Your hours are enough for {epochs:,.1f} epochs." + " That may overfit." * (epochs > 100))
        return notes

    def _omissions(self) -> list[str]:
        race, track, notes = self.race, self.race.track, []
        raced = {heat.candidate for heat in track.results}
        methods = {each.method for each in raced}
        if lost := sorted(methods - {each.method for each in self.ranked}):
            notes.append(f"These {'lost in the first rounds' if race.timed else 'are behind'}: {', '.join(lost)}.")
        for reason in (TOO_SLOW, TOO_LARGE):
            names = sorted({each.method for each, why in race.dropped.items() if why == reason} - methods)
            if names:
                notes.append(f"These were not raced, because they {reason}: {', '.join(names)}.")
        too_big = {
            f"optimizer={each.optimizer}" if each.method == ALONE else each.title: track.footprint(each).offloaded_bytes
            for each, why in race.dropped.items()
            if why == TOO_BIG
        }
        if too_big:
            listed = ", ".join(f"{name} {bytes_written(nbytes)}" for name, nbytes in sorted(too_big.items()))
            notes.append(f"These were not raced, because they {TOO_BIG}: {listed}.")
        if over := [each.title for each, mean in self.means.items() if not race.limits.allow(mean)]:
            notes.append(f"These rows {TOO_LARGE}: {', '.join(over)}.")
        notes += [f"{name}: {why}" for name, why in {x.method: why for x, why in track.problems.items()}.items()]
        notes.append("No other method was tried; --methods chooses any.")
        folder = Path(self.task.config.results_dir) / "runs/race"
        return [*notes, f"The {len(track.results)} runs of {len(raced)} candidates are in {folder}."]

    def figure(self) -> Figure:
        results = {heat: point for heat, point in self.race.track.results.items() if point.loss < math.inf}
        colours = Labels(["method"], [(each.title,) for each in self.ranked]).colours
        with mpl.rc_context(STYLE):
            drawn = Figure(figsize=(6.4, 4.6), layout="constrained")
            axis = drawn.subplots()
            for each in self.ranked:
                points = [point for heat, point in results.items() if heat.candidate == each]
                means = [_mean([x for x in points if x.steps == steps]) for steps in sorted({x.steps for x in points})]
                colour = "black" if each.method == ALONE else colours[each.title,]
                axis.plot([x.seconds for x in means], [x.loss for x in means], "o-", color=colour, label=each.title)
                if each in self.means:
                    axis.plot(self.means[each].seconds, self.race.target, "|", markersize=12, color=colour)
            lowest, highest = min(point.loss for point in results.values()), axis.get_ylim()[1]
            reach = max(self.race.target - lowest, self.race.reference[-2].loss - lowest)
            axis.set_ylim(lowest - 0.2 * reach, min(highest, self.race.target + 4 * reach))  # show the crossings
            rest = [point for heat, point in results.items() if heat.candidate not in self.ranked]
            axis.scatter([x.seconds for x in rest], [x.loss for x in rest], 9, color="0.75", label="other candidates")
            axis.axhline(self.race.target, color="0.4", linewidth=0.8, linestyle=":", label="target")
            show_spent(axis, None, logarithmic=True)
            axis.set(xlabel="simulated time (s)", ylabel="held-out loss")
            add_legend(drawn, [axis], f"{self.title}. Each point is the end of a run, averaged over its seeds.")
        return drawn


def _mean(points: list[Point]) -> Point:
    return Point(*map(fmean, zip(*points, strict=True)))


def _short(ratio: float) -> str:
    return f"{ratio:.0f}" if ratio >= 10 else f"{ratio:.1f}" if ratio >= 1.5 else f"{ratio:.2f}"
