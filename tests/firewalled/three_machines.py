"""Train on three machines that share no disk, behind firewalls and NATs, and kill each of them once.

    three_machines.py tcp|bucket loop|run-experiment

The firewalls drop all that comes in, and machines 1 and 2 are each behind a NAT too. With tcp, machine 0 opens one
port. With a bucket on a real S3 server, no machine opens any. The method is streaming_diloco with int4. All must end
with the same weights, and none may begin again from the initial model. It needs root, nftables and minio.
"""

import gc
import glob
import re
import shutil
import sys
import threading
import time
from collections.abc import Sequence
from pathlib import Path

import own_loops
from networks.internet import Internet, Machine
from own_loops import PERIOD, PORT, Loops, until

import distsgd.runner.launchers.preload  # noqa: F401 - so that no machine has to import it
from distsgd.runner.launchers import fork_server
from distsgd.runner.main import main as run_experiment

RANKS, STEPS = range(3), 800
TASK = (
    f"algorithm=streaming_diloco algorithm.period={PERIOD} compression=int4 model=slowed:Slowed steps={STEPS} "
    "nodes=3 gpus_per_node=1 device=cpu launcher=local failures.collective=continue evaluation.every_steps=400"
)


class Launchers:
    """One run-experiment on each machine."""

    def __init__(self, machines: Sequence[Machine], place: str) -> None:
        self.machines, self.place, self._lives = machines, place, [0] * len(machines)
        for each in machines:
            shutil.copy(Path(__file__).parent / "slowed.py", each.disk)
            (each.disk / "brake").touch()

    def start(self, rank: int) -> None:
        def launch() -> None:
            del sys.modules["__main__"].__file__  # or each new process would import this script
            fork_server.can_fork = lambda: threading.active_count() == 1  # torch has started no threads
            gc.freeze()  # a collection would copy every page that holds an object
            sys.argv[1:] = [*TASK.split(), f"launcher.rendezvous={self.place}", f"launcher.node_rank={rank}"]
            run_experiment()

        self._lives[rank] = self.log(rank).count("begins at step")
        self.machines[rank].start(launch)

    def read(self, machine: int, name: str) -> str:
        """Return a file of the run, or "". `Path.glob` fails if a launcher removes a folder meanwhile."""
        disk = self.machines[machine].disk
        found = glob.glob(f"results/**/{name}", root_dir=disk, recursive=True)  # noqa: PTH207
        return "".join((disk / file).read_text() for file in found)

    def log(self, rank: int, machine: int | None = None) -> str:
        return self.read(rank if machine is None else machine, f"log/rank-{rank:05d}.log")

    def steps(self, rank: int) -> int:
        return self.read(rank, f"rank-{rank:05d}.jsonl").count("\n")

    def wait_until_all_train(self) -> None:
        def have_begun() -> bool:
            return all(self.log(rank).count("begins at step") > self._lives[rank] for rank in RANKS)

        until(have_begun, "all workers to begin", self.machines)

    def finish(self) -> list[str]:
        """Return each worker's log, as machine 0 has it in the end."""
        before = [*map(self.steps, RANKS)]  # a worker that is still joining would miss the quick rest of the run
        until(lambda: all(self.steps(rank) > before[rank] for rank in RANKS), "a step of each worker", self.machines)
        for each in self.machines:
            (each.disk / "brake").unlink()
        until(lambda: all(each.exit_code == 0 for each in self.machines), "the end", self.machines)
        return [self.log(rank, machine=0) for rank in RANKS]


def row_of(place: str, program: str) -> str:
    """Train, check the outcome, and describe it."""
    with Internet() as internet:
        machines = [internet.machine("rented", [PORT] if place == "tcp" else [])]
        machines += [internet.machine(name, [], is_behind_nat=True) for name in ("home", "office")]
        url = f"tcp://{machines[0].address}:{PORT}" if place == "tcp" else own_loops.bucket(internet)
        workers, away_s = Loops(machines, url, step_s=0.03) if program == "loop" else Launchers(machines, url), []
        for rank in RANKS:
            workers.start(rank)
        workers.wait_until_all_train()
        for rank in (1, 0, 2):
            killed_s = time.monotonic()
            workers.start(rank)
            workers.wait_until_all_train()
            away_s.append(time.monotonic() - killed_s)
        logs = workers.finish()
        print(*dict.fromkeys([*logs, *(each.output for each in machines)]), sep="\n", file=sys.stderr)
    starts = [[*map(int, re.findall(r"begins at step (\d+)", log))] for log in logs]
    weights = [re.findall(r"weights of checksum (\w+)", log)[-1] for log in logs]
    assert all(f"through {url}" in log for log in logs), "a worker got past the firewalls"
    assert all(each == sorted(each) and each.count(0) == 1 for each in starts), f"work was lost: {starts}"
    assert len({*weights}) == 1, f"the weights differ: {weights}"
    returns = "; ".join(", ".join(map(str, each[1:])) for each in starts)
    return f"| {place} | {program} | {returns} | {min(away_s):.0f} to {max(away_s):.0f} | {', '.join(weights)} |"


def main() -> None:
    own_loops.prepare()
    print(row_of(*sys.argv[1:]))


if __name__ == "__main__":
    main()
