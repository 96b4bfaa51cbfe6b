"""Measure what a returning worker costs, with real workers on slow emulated links. It needs root.

    python scripts/benchmark_returns.py bytes [--write]              # needs minio
    python scripts/benchmark_returns.py kills [--seeds 3] [--write]

Both train an MLP on Fashion-MNIST with sparseloco and AdamW, at a fixed pace.

bytes   counts at the network interface of one of two workers, heartbeats and headers included.
kills   kills one of four workers every 500 steps, on links where a model takes 100 steps. It restarts after 2 s.
        Speeds come from the first seed, whose runs take turns. torchft mostly waits for its links, and runs beside
        them. It needs `pip install torchft 'opentelemetry-sdk==1.39.*'`. Later seeds run together, for the loss.
"""

import argparse
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import pairwise
from multiprocessing.process import BaseProcess
from pathlib import Path

import torch
from networks import internet as networks
from networks.internet import Internet, Machine
from peers import with_torchft
from suite.data import images
from timing.benchmarking import machine as describe_machine
from trainings import own_loops
from trainings.own_loops import until
from trainings.returning import SAVE_EVERY, Job, counted, slow_machine, times_of, with_distsgd, with_torchfts_diloco

RESULTS = Path(__file__).parents[1] / "results/checks"
KILL_EVERY, AWAY_S, GAP_S, PERIOD = 500, 2.0, 12.0, 4
WAYS = {
    "own optimizer, from a checkpoint": {},
    "fresh optimizer, empty disk": {"saves": False},
    "`full_handover=True`": {"full_handover": True},
    "torchft's DiLoCo, period 100": {},
}
Row = tuple[str, str]


class Pair:
    """Two workers, on links where a model takes 50 steps."""

    def __init__(self, internet: Internet, place: str) -> None:
        self.job = Job(place, workers=2, width=2048, steps=100_000, step_s=0.08)
        rate = self.job.model_bytes / (50 * self.job.step_s)
        self.first, self.second = self.machines = [slow_machine(internet, f"worker{rank}", rate) for rank in (0, 1)]

    @property
    def step(self) -> int:
        return max(times_of(self.first), default=-1)

    def start(self, *ranks: int) -> None:
        for rank in ranks:
            self.machines[rank].start(partial(with_distsgd, self.job, rank))

    def reach(self, step: int) -> None:
        until(lambda: self.step >= step, f"step {step}", self.machines)

    def after_a_save(self, steps: int) -> None:
        self.reach((self.step // SAVE_EVERY + 1) * SAVE_EVERY + steps)

    def until_back(self, action: Callable[[], object]) -> str:
        """Describe what the second worker receives from the action until its next step with the first."""
        before, begun_s, step = counted(self.second)[0], time.monotonic(), self.step

        def is_back() -> bool:
            return any((each > step or step < 0) and at_s > begun_s for each, at_s in times_of(self.second).items())

        action()
        until(is_back, "the second worker", self.machines)
        return f"{(counted(self.second)[0] - before) / self.job.model_bytes:.3f}"

    def longest_round(self, since: int) -> float:
        """Return it in usual rounds."""
        self.reach(self.step + 2 * PERIOD)
        times = [at_s for step, at_s in times_of(self.first).items() if step >= since and step % PERIOD == 1]
        rounds = [later - earlier for earlier, later in pairwise(times)]
        return max(rounds) / statistics.median(rounds)

    def with_an_empty_disk(self) -> str:
        """It gets other initial weights, or it would replay all rounds since the start."""
        self.second.kill()
        shutil.rmtree(self.second.disk / "out")
        return self.until_back(partial(self.second.start, partial(with_distsgd, self.job._replace(weights=99), 1)))


def _at_a_server(pair: Pair) -> Iterator[Row]:
    yield "start with equal weights", pair.until_back(partial(pair.start, 0, 1))
    pair.after_a_save(10)
    mend, cut_at = pair.second.network.cut(), pair.step
    time.sleep(GAP_S)
    yield f"return after a gap of {GAP_S:.0f} s ({(pair.step - cut_at) // PERIOD} rounds)", pair.until_back(mend)
    pair.after_a_save(20)
    pair.second.kill()
    yield "return from a checkpoint, 20 steps old at the kill", pair.until_back(partial(pair.start, 1))

    yield "`averaged(ema)`", _averaging(pair)

    pair.after_a_save(4)
    for each in pair.machines:
        each.kill()
        (each.disk / "steps").unlink()
    yield "all resume from the same step", pair.until_back(partial(pair.start, 0, 1))
    pair.reach(pair.step + PERIOD)
    since = pair.step
    yield "return with an empty disk", pair.with_an_empty_disk()
    yield "the longest round of the other worker meanwhile, in usual rounds", f"{pair.longest_round(since):.1f}"


def _averaging(pair: Pair) -> str:
    after_a_round = (pair.step // PERIOD + 4) * PERIOD
    for each in pair.machines:
        (each.disk / "average").write_text(str(after_a_round))
    until(lambda: all((each.disk / "ready").exists() for each in pair.machines), "the average", pair.machines)
    before, step = counted(pair.second)[0], pair.step
    for each in pair.machines:
        (each.disk / "average").unlink()
    until(lambda: max(times_of(pair.second)) > step, "the average", pair.machines)
    return f"{(counted(pair.second)[0] - before) / pair.job.model_bytes:.3f}"


def _in_a_bucket(pair: Pair) -> Iterator[Row]:
    pair.start(0, 1)
    pair.reach(SAVE_EVERY + 1)
    times = times_of(pair.first)
    waited = (times[SAVE_EVERY] - times[SAVE_EVERY - 1]) / pair.job.step_s / 50
    yield "the step with a save into a bucket, in transfers of a model", f"{waited:.2f}"
    saved = pair.first.disk.parents[1] / "bucket/data/distsgd/run/saved/out"
    until(lambda: any(saved.glob("*.complete")), "the upload", pair.machines)
    yield "return with an empty disk, through a bucket", pair.with_an_empty_disk()


def count_bytes() -> str:
    lines = ["| | model sizes |", "|---|--:|"]
    for make_place, rows in ((own_loops.tcp, _at_a_server), (own_loops.bucket, _in_a_bucket)):
        with Internet() as internet:
            for row in rows(pair := Pair(internet, make_place(internet).url)):
                lines.append(f"| {' | '.join(row)} |")
                print(lines[-1], flush=True)
    return f"Two workers, and a model of {pair.job.model_bytes / 1e6:.0f} MB.\n\n" + "\n".join(lines)


def _with_kills(way: str, seed: int, result: Path) -> None:
    """Write worker 0's steps per second before the first kill and after it, and the final loss."""
    job = Job("", workers=4, width=384, steps=4 * KILL_EVERY, step_s=0.04, seed=seed)._replace(**WAYS[way])  # type: ignore[arg-type]
    with Internet() as internet:
        rate, is_torchft = job.model_bytes / (100 * job.step_s), way.startswith("torchft")
        machines = [slow_machine(internet, f"worker{rank}", rate) for rank in range(job.workers)]
        job = job._replace(place=machines[0].address if is_torchft else own_loops.tcp(internet).url)
        train = with_torchfts_diloco if is_torchft else with_distsgd
        for rank, each in enumerate(machines):
            each.start(partial(train, job, rank))
        for rank in range(1, job.workers):
            _reach(machines, rank * KILL_EVERY + 2)
            machines[rank].kill()
            time.sleep(AWAY_S)
            machines[rank].start(partial(train, job._replace(weights=99), rank))
        until((loss := machines[0].disk / "loss").exists, "the end", machines[:1])
        times, first, last = times_of(machines[0]), 100, job.steps - 100
        speeds = [(b - a) / (times[b] - times[a]) for a, b in ((first, KILL_EVERY), (KILL_EVERY, last))]
        taken = sum(len(times_of(each)) for each in machines) / (job.workers * job.steps)
        result.write_text(f"{speeds[0]} {speeds[1]} {taken} {loss.read_text()}")


def _reach(machines: Sequence[Machine], step: int) -> None:
    until(lambda: max(times_of(machines[0]), default=0) >= step, f"step {step}", machines[:1])


def suffer_kills(seeds: int) -> str:
    ways = [*WAYS][: -1 if with_torchft.missing() else None]
    lines = ["| how it returns | steps per s without kills | speed kept with kills | steps taken | held-out loss |"]
    lines.append("|---|--:|--:|--:|---|")
    with tempfile.TemporaryDirectory() as folder:

        def start(index: int, seed: int) -> BaseProcess:
            return networks.forked(partial(_with_kills, ways[index], seed, Path(folder, f"{index}-{seed}")))

        peer = [start(3, 0)] if len(ways) > 3 else []
        for index in range(3):
            start(index, 0).join()
        for process in peer:
            process.join()
        for seed in range(1, seeds):
            for process in [start(index, seed) for index in range(3)]:
                process.join()
        for index, way in enumerate(ways):
            found = [[*map(float, file.read_text().split())] for file in sorted(Path(folder).glob(f"{index}-*"))]
            if len(found) < (seeds if index < 3 else 1):
                lines.append(f"| {way} | failed | | | |")
                continue
            (before, after, taken, _), losses = found[0], [each[-1] for each in found]
            cells = f"{before:.1f} | {100 * after / before:.0f} % | {100 * taken:.0f} %"
            lines.append(f"| {way} | {cells} | {', '.join(f'{each:.4f}' for each in losses)} |")
    return "Four workers, 2,000 steps and three kills. The loss is listed for each seed.\n\n" + "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("what", choices=["bytes", "kills"])
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--write", action="store_true", help="keep the table in results/checks/")
    options, described = parser.parse_args(), describe_machine()
    if problem := networks.missing():
        raise SystemExit(problem)
    own_loops.prepare()
    images()
    torch.set_flush_denormal(True)  # AdamW's moments of dead units would slow the CPU down
    print(text := f"{described}.\n{count_bytes() if options.what == 'bytes' else suffer_kills(options.seeds)}")
    if options.write:
        (RESULTS / f"returns_{options.what}.md").write_text(text + "\n")


if __name__ == "__main__":
    main()
