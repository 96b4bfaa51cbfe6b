"""Kill, freeze and disconnect the workers of one run at random moments, and check what comes out.

    python scripts/storm.py [--kills 100] [--seconds 400] [algorithm=local_sgd ...]
    python scripts/storm.py --place folder tcp bucket [--kills 20] [--seconds 80]

Eight workers train on emulated hosts. The run must end by itself and leave no process behind, and no worker may begin
again from the initial model. The simulator then replays the same absences, with the run's seed and with others.

With --place, six workers train in their own loops, on machines with private disks. Some are behind a NAT. Three
gradients are NaN, and the place itself is away once. All must end with the same weights, and a loss within 5 % of a run
without failures. This needs root.
"""

import argparse
import contextlib
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any
from unittest import mock

import torch
from configuring import configure
from networks.internet import missing
from trainings.storm_at_places import PLACES, survives

from distsgd.algorithms.worker import Group
from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.runner.emulation.cabling import CABLE
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runtimes.attendance import Attendance
from distsgd.runner.stacks.engines import simulate
from distsgd.runner.training import simulation

WORKERS, GRADIENT_S, DETECTION_S = 8, 0.1, 4.0
TASK = (
    f"algorithm=diloco nodes={WORKERS} gpus_per_node=1 failures.collective=continue device=cpu dataset=fashion_mnist "
    "dataset.test_samples=2000 model.hidden=[32] batch_size=16 optimizer.lr=0.0003 evaluation.every_steps=500"
)
PLUG = """
import sys
from distsgd.runner.emulation import namespaces
namespaces.enter(int(sys.argv[1]), namespaces.NETWORK)
from pyroute2 import IPRoute
with IPRoute() as network:
    network.link("set", index=network.link_lookup(ifname=sys.argv[2])[0], state=sys.argv[3])
"""


def replay(typed: Sequence[str], absences: Sequence[Sequence[int]]) -> dict[str, Any]:
    """Return the summary of a simulated run in which the workers miss the steps that absences.json lists."""
    config = configure(*typed, "launcher=simulated", "problem.batched=false")
    lag = config.algorithm["period"] if "eager" in config.algorithm else config.algorithm.get("overlap", 0)

    class Replayed(Attendance):
        voted_on = 0  # the step of a mean

        def _vote(self, group: Group, ahead: int = 0) -> Awaitable[Group]:
            self.voted_on = self._member.step + ahead
            vote = super()._vote(group, ahead)
            self.voted_on = 0
            return vote

        def _count(self, group: Group, step: int, votes: torch.Tensor) -> Group:
            present = super()._count(group, step, votes)
            quick = [who for who, before, last in absences if (before, last) == (step, step + lag)]
            if quick and self._returning:  # they have left and come back before this mean ends
                self._returning = min({*present.ranks} - {*quick}), [*self._returning[1], *quick]
            return present

        def _is_gone(self, rank: int) -> bool:  # the others admit a worker when a mean ends, `lag` steps after its vote
            late = 1 if rank == self._member.rank else -lag
            return any(who == rank and before < self.voted_on < last + late for who, before, last in absences)

    with tempfile.TemporaryDirectory() as folder, mock.patch.object(simulation, "Attendance", Replayed):
        simulate(config, Path(folder), torch.device("cpu"))
        return RunFolder(Path(folder)).summary() or {}


def strike(kind: str, pid: int) -> Callable[[], object]:
    """Harm a worker, and return the function that undoes it."""
    if kind == "cut":
        host = os.open(f"/proc/{pid}/ns/net", os.O_RDONLY)

        def plug(state: str) -> None:
            subprocess.run([sys.executable, "-c", PLUG, str(host), CABLE, state], pass_fds=[host], check=True)

        plug("down")
        return lambda: plug("up")
    os.kill(pid, signal.SIGKILL if kind == "kill" else signal.SIGSTOP)
    return (lambda: None) if kind == "kill" else (lambda: os.kill(pid, signal.SIGCONT))


def rage(run: subprocess.Popen[bytes], board: Rendezvous, kinds: list[str], seconds: float) -> Counter[str]:
    """Strike at random moments until `kinds` is used up. At least three workers stay unharmed."""
    done, pause_s = Counter[str](), seconds / len(kinds)
    hurt: dict[int, tuple[float, Callable[[], object]]] = {}  # rank -> when and how it recovers
    next_s, killed = time.monotonic(), list[int]()
    while run.poll() is None and (kinds or hurt):
        time.sleep(0.02)
        for rank in [rank for rank, (until_s, _) in hurt.items() if until_s < time.monotonic()]:
            hurt.pop(rank)[1]()
        if kinds and time.monotonic() > next_s and len(well := sorted({*board.present()} - {*hurt})) > 3:
            rank = random.choice(well)
            if (pid := board.record(rank).get("pid")) is None or pid in killed:  # the launcher has not noticed yet
                continue
            with contextlib.suppress(ProcessLookupError):  # the run has just finished
                kind = kinds.pop()
                killed += [pid] * (kind == "kill")
                lasts_s = 0 if kind == "kill" else random.uniform(0.25, 2.5) * DETECTION_S
                hurt[rank], done[kind] = (time.monotonic() + lasts_s, strike(kind, pid)), done[kind] + 1
            next_s = time.monotonic() + random.expovariate(1 / pause_s)
    return done


def writes_into(pid: str, folder: Path) -> bool:
    with contextlib.suppress(OSError):
        return folder in Path(f"/proc/{pid}/fd/1").readlink().parents
    return False


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("settings", nargs="*", metavar="KEY=VALUE")
    parser.add_argument("--kills", type=int, help="a tenth as many freezes and cuts are added")
    parser.add_argument("--seconds", type=float, help="the length of the run without failures")
    parser.add_argument("--place", nargs="+", choices=PLACES, help="where workers in their own loops meet")
    places = parser.parse_args().place
    parser.set_defaults(kills=20 if places else 100, seconds=80 if places else 400)
    arguments = parser.parse_args()
    if places:
        if problem := "--place takes no KEY=VALUE" if arguments.settings else missing():
            parser.error(problem)
        return sum(not survives(place, arguments.kills, arguments.seconds) for place in places)
    typed = [*TASK.split(), f"steps={round(arguments.seconds / GRADIENT_S)}", *arguments.settings]
    real = f"launcher=emulated cost.seconds_per_gradient={GRADIENT_S} failures.detection_s={DETECTION_S}".split()
    kinds = ["kill"] * arguments.kills + ["freeze", "cut"] * (arguments.kills // 10)
    random.shuffle(kinds)
    with tempfile.TemporaryDirectory() as results, contextlib.ExitStack() as stack:
        command = [sys.executable, "-c", "from distsgd.runner.main import main; main()", *typed, *real]
        run = subprocess.Popen([*command, "launcher.slower=1", f"results_dir={results}"], stdout=sys.stderr)
        stack.callback(run.terminate)
        while sum("begins" in log.read_text() for log in Path(results).glob("runs/*/*/log/rank-*.log")) < WORKERS:
            assert run.poll() is None, "the run did not start"
            time.sleep(0.2)
        folder, began_s = next(Path(results).glob("runs/*/*/team")).parent, time.monotonic()
        done = rage(run, Rendezvous(folder), kinds, 0.85 * arguments.seconds)
        assert run.wait() == 0, "the run failed"
        minutes, summary = (time.monotonic() - began_s) / 60, RunFolder(folder).summary() or {}
        absences = json.loads((folder / "absences.json").read_text())["absences"]
        starts = [line for log in folder.glob("log/*.log") for line in log.read_text().splitlines() if "begins" in line]
        left = [pid for pid in filter(str.isdigit, os.listdir("/proc")) if writes_into(pid, folder)]  # noqa: PTH208
    fresh = sum(line.endswith("step 0") for line in starts)
    print(f"{summary['algorithm']}, {WORKERS} workers, {summary['iterations']} steps, {minutes:.1f} minutes")
    print(f"{done['kill']} kills, {done['freeze']} freezes, {done['cut']} cut links; the run ended by itself")
    print(
        f"{len(left)} processes left; {fresh} starts from the initial model, {len(starts) - fresh} from a living worker"
    )
    print(f"workers present {summary['present_share']:.1%}, {summary['time_lost_s']:.0f} s lost to failures")
    losses = [replay([*typed, f"seed={seed}"], absences)["loss_mean_model"] for seed in range(4)]
    spread, loss = f"{min(losses):.4f} to {max(losses):.4f} over 4 seeds", summary["loss_mean_model"]
    print(f"loss {loss:.4f}; simulated with the same absences {losses[0]:.4f} with the same seed, {spread}")
    return 0 if not left and fresh == WORKERS and abs(loss - losses[0]) <= max(losses) - min(losses) else 1


if __name__ == "__main__":
    sys.exit(main())
