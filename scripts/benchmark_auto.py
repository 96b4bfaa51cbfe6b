"""Compare "auto" with fixed methods and with torch's DDP, on real processes and emulated links.

    python scripts/benchmark_auto.py --write

It needs Debian's dict-gcide and dataset-fashion-mnist. Losses do not depend on the link or on the load of the
machine, so they are kept in results/choosing/auto_losses.csv, and only missing ones are trained.
"""

import argparse
import csv
import json
import multiprocessing
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from statistics import fmean, median

import torch.distributed as dist
from gloo_processes import run_in_group
from timing.benchmarking import machine, require_emulated_hosts
from trainings.auto_tasks import DDP, TASKS, Run, Way, train

from distsgd.runner.cluster.links import Link
from distsgd.runner.emulation.switch import connected
from distsgd.runner.racing import ladder

RESULTS = Path(__file__).parents[1] / "results/choosing"
LOSSES, PAGE = RESULTS / "auto_losses.csv", RESULTS / "auto.md"
MEGABITS = {("text", 4): (10_000, 300, 30), ("images", 2): (10_000, 300, 100, 30), ("fine-tuning", 2): (1000, 100, 30)}
PLAIN: Way = {"method": DDP, "period": 1}
Timed = tuple[Run, list[tuple[Way, float]]]
SEEDS, LONGER, ROUNDS = (1, 2), 1.5, 2
METHOD = f"""
Each row is one script of `scripts/trainings/auto_tasks.py`:
a GPT on a dictionary, a CNN with SGD on Fashion-MNIST, or the first
two stages of a pretrained ResNet-18. A sleep lengthens each step. All methods get the script's learning rate.
The target is the loss of one machine that takes √workers times the script's steps.

A time to the target is the steps that a method needs, times its measured step time on that link. For `"auto"`, the
time that its start takes longer is added. The steps are interpolated between complete runs, from the mean loss of
{len(SEEDS)} seeds. A third seed picks the finalists among {{}} fixed choices: the two best, and the best with DDP.
Step times are the median of {ROUNDS} alternating rounds.
"""


def fixed_ways() -> Iterator[Way]:
    yield from ({"method": DDP, "period": parts} for parts in (1, 2, 4, 8, 16))
    yield from ({"method": name} for name in ("dpsgd", "error_reset"))
    yield {"method": "allreduce", "compression": "int8"}
    yield from ({"method": "allreduce", "compression": {"name": "power_sgd", "rank": rank}} for rank in (4, 16))
    yield {"method": "sparseloco", "period": 8, "compression": "sparse_2bit"}
    for period in (2, 4, 8, 32):
        yield (local := {"method": "local_sgd", "period": period, "compression": "int4"})
        for momentum in (0.5, 0.8) if period == 8 else (0.5,):
            yield (diloco := local | {"method": "diloco", "outer_lr": 0.7, "outer_momentum": momentum})
            yield diloco | {"method": "streaming_diloco", "overlap": max(1, period // 4)}


def train_all(name: str, runs: list[tuple[Way, int, int]], is_timed: bool) -> list[Run]:
    return [train(name, *each, is_timed) for each in runs]


@dataclass
class Learning:
    name: str
    workers: int

    def point(self, way: Way, steps: float, seeds: tuple[int, ...], workers: int | None = None) -> ladder.Point:
        """Return the mean loss of complete runs."""
        way = PLAIN if way == {"method": "allreduce"} else way  # a test shows that they compute the same bits
        key = [self.name, str(workers or self.workers), json.dumps(way, sort_keys=True), str(round(steps)), str(seeds)]
        for *known, loss in csv.reader(LOSSES.read_text().splitlines()):
            if known == key:
                return ladder.Point(steps, 0, 0, float(loss))
        runs = run_in_group(train_all, int(key[1]), self.name, [(way, round(steps), seed) for seed in seeds], False)[0]
        with LOSSES.open("a") as file:
            csv.writer(file, lineterminator="\n").writerow([*key, round(fmean(run.loss for run in runs), 5)])
        return self.point(way, steps, seeds, workers)

    @cached_property
    def alone_steps(self) -> float:
        return float(TASKS[self.name].steps * self.workers**0.5)

    def rough_steps(self, way: Way) -> float:
        """Estimate the steps to the target from one run, and from how one machine's loss falls."""
        steps = TASKS[self.name].steps
        alone = [self.point(PLAIN, factor * self.alone_steps, (0,), 1) for factor in (0.25, 0.5, 1, 2)]
        return steps * self.alone_steps / ladder.at_loss(alone, self.point(way, steps, (0,)).loss).steps

    def steps(self, way: Way) -> float:
        target = self.point(PLAIN, self.alone_steps, SEEDS, 1).loss
        points = [self.point(way, TASKS[self.name].steps, SEEDS)]
        while len(points) < 4 and len({point.loss > target for point in points}) == 1:
            points.append(self.point(way, points[-1].steps * LONGER ** (1 if points[0].loss > target else -1), SEEDS))
        return ladder.at_loss(points, target).steps


def step_s(run: Run, way: Way) -> float:
    """Return the mean over whole periods at the end of a run."""
    steps = max(1, len(run.times) * 2 // 3 // way.get("period", 1)) * way.get("period", 1)
    return float((run.times[-1] - run.times[-1 - steps]) / steps)


def race(name: str, rough_steps: list[tuple[float, Way]]) -> Timed:
    """Run "auto". Return the step times of its choice, of DDP with its best accumulation, and of the two best ways."""

    def timed(way: Way, least: int) -> float:
        found = [step_s(train(name, way, max(least, way.get("period", 1) + 3), 0, is_timed=True), way)]
        dist.broadcast_object_list(found)
        return found[0]

    task, rough_s = TASKS[name], list[tuple[float, Way]]()
    for steps, way in sorted(rough_steps, key=lambda each: each[0]):
        rivals = sorted(seconds for seconds, other in rough_s if way["method"] != DDP or other["method"] == DDP)
        if len(rivals) < 2 or steps * task.gradient_s < rivals[1]:  # otherwise it loses even without communication
            rough_s.append((steps * timed(way, 6), way))
    order = [way for _, way in sorted(rough_s, key=lambda each: each[0])]
    auto = train(name, {"method": "auto", "total_steps": task.steps}, 72, 0, is_timed=True)
    assert auto.choice is not None
    finalists = [auto.choice, next(way for way in order if way["method"] == DDP), *order[:2]]
    distinct = [way for index, way in enumerate(finalists) if way not in finalists[:index]]
    rounds = [[timed(way, 30) for way in distinct] for _ in range(ROUNDS)]  # step 10 has a one-time check
    return auto, [(way, median(each[distinct.index(way)] for each in rounds)) for way in finalists]


def title(way: Way) -> str:
    compression = way.get("compression")
    parts = [f"power_sgd {compression['rank']}" if isinstance(compression, dict) else compression]
    parts += [f"{key} {way[key]}" for key in ("period", "overlap", "outer_momentum") if key in way]
    return ", ".join(filter(None, [way["method"], *parts])).replace(f"{DDP}, period", f"{DDP}, accumulating")


def on_links(learning: Learning, megabits: int) -> Timed:
    workers, rough = learning.workers, [(learning.rough_steps(way), way) for way in fixed_ways()]
    with connected(workers, Link(0.0, megabits * 1e6 / 8), {}, range(workers)) as hosts:
        return run_in_group(race, workers, learning.name, rough, hosts=hosts)[0]


def row(learning: Learning, megabits: int, auto: Run, finalists: list[tuple[Way, float]]) -> str:
    chosen, seconds = finalists[0][0], [learning.steps(way) * each for way, each in finalists]
    measured_s = step_s(auto, chosen)
    start_s = max(0.0, auto.times[-1] - len(auto.times) * measured_s)
    own_s, best = seconds[0] + start_s, seconds.index(min(seconds))
    ratios = own_s / seconds[best], own_s / seconds[1], auto.stats["expected_step_s"] / measured_s, start_s
    cells = learning.name, learning.workers, f"{megabits:,}", title(chosen), title(finalists[best][0]), f"{own_s:.1f}"
    return f"| {' | '.join([*map(str, cells), *(f'{each:.2f}' for each in ratios)])} |"


def large_start() -> str:
    way = {"method": "auto", "total_steps": TASKS["large"].steps}
    with connected(2, Link(0.0, 30e6 / 8), {}, range(2)) as hosts:
        [run] = run_in_group(train_all, 2, "large", [(way, 9, 0)], True, hosts=hosts)[0]
    millions = sum(each.numel() for each in TASKS["large"].model().parameters()) / 1e6
    return (
        f"\nWith {millions:.0f} M parameters, {way['total_steps']:,} planned steps and 30 Mbit/s, the first nine steps "
        f"took {run.times[-1]:.0f} s. Measuring took {run.stats['measuring_s']:.0f} s of that."
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--write", action="store_true", help=f"write results/choosing/{PAGE.name}")
    options = parser.parse_args()
    multiprocessing.set_forkserver_preload(["distsgd.runner.launchers.preload", "torchvision", "huggingface_hub"])
    require_emulated_hosts()
    lines = [
        '# "auto" against fixed choices\n',
        f"`python scripts/benchmark_auto.py --write` on {machine()}.",
        METHOD.format(len([*fixed_ways()])),
        '| script | workers | Mbit/s | "auto" chose | best fixed choice | time to the target (s) | over the best '
        "| over DDP's best | expected over measured step | start (s) |",
        "|---|--:|--:|---|---|--:|--:|--:|--:|--:|",
    ]
    settings = [(Learning(*script), megabits) for script, links in MEGABITS.items() for megabits in links]
    large, timed = large_start(), [on_links(*each) for each in settings]
    print("All times are taken. From here on, the machine need not be quiet.", flush=True)
    for setting, times in zip(settings, timed, strict=True):
        lines.append(row(*setting, *times))
        print(lines[-1], flush=True)
    if options.write:
        PAGE.write_text("\n".join([*lines, large]) + "\n")


if __name__ == "__main__":
    main()
