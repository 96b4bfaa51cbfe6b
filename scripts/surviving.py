"""Map where surviving failures beats restarting from a checkpoint, and check two cells with real kills.

python scripts/surviving.py map > results/checks/surviving.md       # also draws results/checks/surviving.png
python scripts/surviving.py kills >> results/checks/surviving.md    # about 12 minutes on emulated hosts
"""

import argparse
import contextlib
import itertools
import math
import os
import random
import signal
import tempfile
import threading
import time
from pathlib import Path
from statistics import fmean
from typing import Any

import matplotlib as mpl
import numpy as np
from matplotlib.figure import Figure
from rich.console import Console

from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.runner.configuration.compose import compose
from distsgd.runner.configuration.resolve import resolve
from distsgd.runner.launchers.launch import run_all
from distsgd.runner.planning.clock import Asked
from distsgd.runner.planning.jobs import job_of
from distsgd.runner.planning.measuring import shapes_of
from distsgd.runner.planning.methods import on_cluster
from distsgd.runner.planning.plan import speed
from distsgd.runner.planning.surviving import Hazard, Job, restarting, surviving
from distsgd.runner.report.looks import STYLE
from distsgd.runner.runs.files import read_json
from distsgd.runner.runs.folder import RunFolder, run_folder

RESULTS = Path(__file__).parents[1] / "results/checks"
MAPPED = "nodes=8 gpus_per_node=1 cluster=cloud_10g cost.message_bytes=120000000 cost.seconds_per_gradient=0.1"
INTERVALS, BANDWIDTHS = (1, 100, 5000), (1.25e7, 1.25e8, 1.25e10)
PER_HOUR, RESTART_S = np.geomspace(1e-3, 10, 81), np.geomspace(10, 3600, 61)
DAY_S = 24 * 3600
LEVELS = [1 / 2, 1 / 1.25, 1 / 1.05, 1 / 1.01, 1.01, 1.05, 1.25, 2]

KILLED = "nodes=4 gpus_per_node=1 cluster=cloud_10g cluster.reduction=gloo cost.seconds_per_gradient=0.2"
TRAINED = "algorithm=diloco dataset=digits model=mlp model.hidden=[6000] batch_size=8"
CELLS = ((5, 1.25e8), (25, 1.25e6))  # the interval, and bytes per second
CALM_S, GAP_S, GAPS = 90, 18, 5  # a run's length without failures, and the mean time to the next kill


def mapped_jobs() -> dict[tuple[int, float], Job]:
    """Time DiLoCo at each interval and bandwidth on the virtual clock."""
    jobs: dict[tuple[int, float], Job] = {}
    for bandwidth in BANDWIDTHS:
        [(_, config)] = on_cluster([*MAPPED.split(), f"cluster.inter.bandwidth={bandwidth}"], ["diloco"])
        jobs |= {(interval, bandwidth): job_of(Asked(config, interval)) for interval in INTERVALS}
    return jobs


def figure(jobs: dict[tuple[int, float], Job]) -> Figure:
    hazards = [[Hazard(per_hour, restart_s) for per_hour in PER_HOUR] for restart_s in RESTART_S]
    colours = mpl.colormaps["RdBu"](np.linspace(0.05, 0.95, len(LEVELS) + 1))
    drawn = Figure(figsize=(8.4, 7), layout="constrained")
    axes = drawn.subplots(len(INTERVALS), len(BANDWIDTHS), sharex=True, sharey=True)
    for axis, (interval, bandwidth) in zip(axes.flat, itertools.product(INTERVALS, BANDWIDTHS), strict=True):
        job = jobs[interval, bandwidth]
        ratios = [[surviving(job, each).share / restarting(job, each).share for each in row] for row in hazards]
        risks = [[DAY_S / surviving(job, each).lasts_s for each in row] for row in hazards]
        filled = axis.contourf(PER_HOUR, RESTART_S, ratios, LEVELS, colors=colours, extend="both")
        axis.contourf(PER_HOUR, RESTART_S, risks, [1, 1e9], colors="none", hatches=["////"])
        every = f"every {interval:,} steps" if interval > 1 else "every step"
        axis.set(xscale="log", yscale="log", title=f"{every}, {speed(bandwidth)}")
        axis.set_xticks([0.001, 0.01, 0.1, 1, 10], ["0.001", "0.01", "0.1", "1", "10"])
        axis.set_yticks([10, 60, 300, 3600], ["10 s", "1 min", "5 min", "1 h"])
        axis.minorticks_off()
        axis.grid(False)
    drawn.colorbar(filled, ax=axes, format="{x:.2f}", aspect=40, label="throughput of surviving / of restarting")
    drawn.supxlabel("failures per machine and hour")
    drawn.supylabel("time to restart a machine")
    drawn.suptitle(
        f"DiLoCo on {job.nodes} machines. Blue: surviving is faster. Red: restarting is faster.\n"
        "Hatched: all machines are away at once within a day, so a surviving run needs checkpoints."
    )
    return drawn


def draw_map() -> None:
    jobs, hazards = mapped_jobs(), [Hazard(0.001, 300), Hazard(0.1, 300), Hazard(1, 300), Hazard(1, 10)]
    with mpl.rc_context(STYLE | {"hatch.linewidth": 0.4, "axes.titlesize": 9}):
        figure(jobs).savefig(RESULTS / "surviving.png", dpi=130)
    print("## The model\n\nThe throughput that is left, in %, surviving / restarting.\n")
    headers = (f"{each.per_hour:g} per hour, {each.restart_s:g} s" for each in hazards)
    print(f"| period | link | {' | '.join(headers)} |\n|--:|--:|{'--:|' * len(hazards)}")
    for (interval, bandwidth), job in sorted(jobs.items()):
        cells = (f"{100 * surviving(job, x).share:.1f} / {100 * restarting(job, x).share:.1f}" for x in hazards)
        print(f"| {interval} | {speed(bandwidth)} | {' | '.join(cells)} |")


class Killer(threading.Thread):
    """Kills a worker of one run, waits until a new process is ready in its place, and then until the next kill."""

    def __init__(self, folder: Path, survives: bool, steps: int, gaps_s: list[float]) -> None:
        super().__init__(daemon=True)
        self.folder, self.survives, self.steps, self.gaps_s = RunFolder(folder), survives, steps, gaps_s
        self.restarts_s: list[float] = []
        self.seconds = math.nan  # from the first step to the last

    def run(self) -> None:
        self._ready(0)
        begun_s = time.monotonic()
        victims = random.Random(0)  # in the order of their ranks, each victim would be the sender of a handover
        for gap_s in itertools.cycle(self.gaps_s):
            rank, due_s = victims.randrange(4), time.monotonic() + gap_s
            while time.monotonic() < due_s and not self.is_over:
                time.sleep(0.02)
            if (pid := self._ready(rank)) is None:
                break
            killed_s = time.monotonic()
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            if self._ready(rank, but=pid):
                self.restarts_s.append(time.monotonic() - killed_s)
        self.seconds = time.monotonic() - begun_s

    @property
    def is_over(self) -> bool:
        """Whether the last step is done. The final evaluation does not count."""
        has_ended = self.folder.evaluating_file.exists() or self.folder.summary_file.exists()
        return has_ended or Rendezvous(self.folder.path).record(0).get("step") == self.steps

    def _ready(self, rank: int, but: int | None = None) -> int | None:
        """Wait for a process that is ready to train, and return its pid. A run that restarts names only rank 0."""
        while not self.is_over:
            card = (
                Rendezvous(self.folder.path).record(rank)
                if self.survives
                else read_json(self.folder.attempts_file) or {}
            )
            if card.get("pid", but) != but:
                return int(card["pid"])
            time.sleep(0.02)
        return None


def train(words: list[str], steps: int, gaps_s: list[float]) -> tuple[dict[str, Any], Killer]:
    """Start the run again until it has finished, and kill its workers meanwhile. A failed run has no summary."""
    with tempfile.TemporaryDirectory() as folder:
        length = f"steps={steps} evaluation.every_steps={steps} launcher=emulated launcher.slower=1"
        [(given, typed)] = compose([*words, *length.split(), f"results_dir={folder}"])
        config = resolve(given)
        killer = Killer(run_folder(config), "failures.collective=continue" in words, steps, gaps_s)
        killer.start()
        for _ in range(1 if killer.survives else 10 * GAPS):
            if (status := run_all([(config, typed)], Console(stderr=True, quiet=not killer.survives))) > 1:  # Ctrl-C
                raise SystemExit(status)
            if summary := killer.folder.summary():
                killer.join()
                if killer.survives and not summary["restarts"]:  # its clock is more precise than the cards
                    killer.seconds = summary["training_time_s"]
                return summary, killer
        return {}, killer


def check_cell(interval: int, bandwidth: float) -> None:
    cluster = [*KILLED.split(), f"cluster.inter.bandwidth={bandwidth}"]
    nbytes = 4 * sum(map(math.prod, shapes_of(TRAINED.split())))
    [(_, config)] = on_cluster([*cluster, f"cost.message_bytes={nbytes}"], ["diloco"])
    job, words = job_of(Asked(config, interval)), [*cluster, *TRAINED.split(), f"algorithm.period={interval}"]
    steps = interval * round(CALM_S / job.step_s / interval)
    gaps_s = [-GAP_S * math.log((place + 0.5) / GAPS) for place in range(GAPS)]  # the quantiles of random gaps
    random.Random(0).shuffle(gaps_s)
    every = restarting(job, Hazard(3600 / GAP_S / job.nodes, 1)).checkpoint_every
    _, calm = train(words, few := interval * (steps // interval // 3), [math.inf])
    share, cell = few * job.step_s / calm.seconds, f"| {interval} | {speed(bandwidth)}"
    print(f"{cell} | no failures | 0 | {calm.seconds:.0f} | – | 100 | {100 * share:.0f} | – |", flush=True)
    settings = [f"checkpoint_every={every}", "failures.collective=continue"]
    for setting in settings:
        summary, killer = train([*words, *setting.split()], steps, gaps_s)
        if not summary:  # all workers with the state may be gone, so try once more with checkpoints
            print(f"{cell} | `{setting}` | – | failed | – | – | – | – |", flush=True)
            settings += [] if "checkpoint" in setting else [f"{setting} checkpoint_every={interval}"]
            continue
        kills, restart_s = len(killer.restarts_s), fmean(killer.restarts_s)
        running_s = job.nodes * killer.seconds - kills * restart_s * (1 if killer.survives else job.nodes)
        hazard = Hazard(3600 * kills / running_s, restart_s, detection_s=0)
        expected = surviving(job, hazard) if killer.survives else restarting(job, hazard, every)
        present = summary.get("present_share", 1)
        share = present * steps * job.step_s / killer.seconds
        print(
            f"{cell} | `{setting}` | {kills} | {killer.seconds:.0f} | {restart_s:.1f} | "
            f"{100 * expected.share:.0f} | {100 * share:.0f} | {100 * expected.present:.0f} / {100 * present:.0f} |",
            flush=True,
        )


def check_kills() -> None:
    print(f"\n## Real kills\n\n`{TRAINED} {KILLED} launcher=emulated`, one run per row.")
    print("The model gets each run's own failure rate and time to restart. 100 % is the simulator without failures.")
    print("`present` is the fraction of the steps that reached the model, predicted / measured.\n")
    print("| period | link | strategy | kills | run (s) | restart (s) | model (%) | measured (%) | present (%) |")
    print("|--:|--:|---|--:|--:|--:|--:|--:|--:|")
    for cell in CELLS:
        check_cell(*cell)
    print(f"\nThe load average over the last 15 minutes was {os.getloadavg()[2]:.0f}, on {os.cpu_count()} cores.")


def main() -> None:
    parts = {"map": draw_map, "kills": check_kills}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=parts)
    parts[parser.parse_args().part]()


if __name__ == "__main__":
    main()
