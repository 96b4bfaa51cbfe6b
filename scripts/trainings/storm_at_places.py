"""The storm through a meeting place that fails too: `python scripts/storm.py --place folder tcp bucket`."""

import random
import re
import sys
import time
from collections import Counter
from collections.abc import Callable
from itertools import pairwise

from networks.internet import Internet

from trainings import own_loops
from trainings.own_loops import PERIOD, Loops, Place

PLACES = {"folder": own_loops.folder, "tcp": own_loops.tcp, "bucket": own_loops.bucket}
WORKERS, UNHARMED, STEP_S, DETECTION_S, OUTAGE_S = 6, 3, 0.05, 6.0, 15.0
BEHIND_NAT = (1, 4)  # these two need the relay, if the place has one
RESULT = re.compile(r"checksum (\w+) and loss (\S+)")
MOST_LOSS = 1.05  # times that of a run without failures


def strike(kind: str, loops: Loops, rank: int) -> tuple[float, Callable[[], object]]:
    """Harm a worker. Return after how many seconds it recovers, and how."""
    machine = loops.machines[rank]
    if kind == "kill":
        machine.kill()
        return random.uniform(0, 2), lambda: loops.start(rank)
    if kind == "nan":
        (machine.disk / "nan").touch()
        return 0, lambda: None
    return random.uniform(0.25, 2) * DETECTION_S, machine.freeze() if kind == "freeze" else machine.network.cut()


def rage(loops: Loops, place: Place, kinds: list[str], seconds: float) -> None:
    """Strike at random moments, also while the place is away. A worker is well again once it has taken a mean."""
    hurt: dict[int | None, tuple[float, Callable[[], object]]] = {}  # None is the place
    well_at, pause_s, begun_s, next_s = dict.fromkeys(range(WORKERS), 0), seconds / len(kinds), time.monotonic(), 0.0

    def acts() -> bool:
        nonlocal next_s
        now_s = time.monotonic() - begun_s
        if due := [who for who, (until_s, _) in hurt.items() if until_s < now_s]:
            hurt.pop(who := due[0])[1]()
            if who is not None:
                well_at[who] = len(loops.steps(who)) + PERIOD
            return True
        well = [rank for rank, steps in well_at.items() if rank not in hurt and len(loops.steps(rank)) > steps]
        if not kinds or now_s < next_s or len(well) <= UNHARMED:
            return False
        who = None if (kind := kinds.pop()) == "outage" else random.choice(well)
        print(f"{time.strftime('%X')} step {loops.newest()}: {kind}", "" if who is None else who, file=sys.stderr)
        if who is None:
            place.stop()
        lasts_s, recover = (OUTAGE_S, place.start) if who is None else strike(kind, loops, who)
        hurt[who], next_s = (now_s + lasts_s, recover), next_s + random.expovariate(1 / pause_s)
        return True

    while kinds or hurt:
        own_loops.until(acts, "workers to return", loops.machines)


def calm_loss(steps: int) -> float:
    with Internet() as internet:
        machines = [internet.machine(f"machine{rank}") for rank in range(WORKERS)]
        loops = Loops(machines, own_loops.folder(internet).url, step_s=0)
        loops.end_at(steps)
        for rank in range(WORKERS):
            loops.start(rank)
        return float(RESULT.findall(loops.finish(steps)[0])[0][1])


def survives(name: str, kills: int, seconds: float) -> bool:
    """Print the outcome. What the workers have said goes to standard error."""
    kinds = ["kill"] * kills + ["freeze", "cut"] * (kills // 10) + ["nan"] * 3
    random.shuffle(kinds)
    kinds.insert(len(kinds) // 2, "outage")
    done, begun_s, ranks = Counter(kinds), time.monotonic(), range(WORKERS)
    own_loops.prepare()
    with Internet() as internet:
        place, hidden = PLACES[name](internet), BEHIND_NAT[: 1 if name == "folder" else 2]
        machines = [internet.machine(f"machine{rank}", is_behind_nat=rank in hidden) for rank in ranks]
        loops = Loops(machines, place.url, STEP_S, detection_s=DETECTION_S)
        for rank in ranks:
            loops.start(rank)
        loops.wait_until_all_train()
        rage(loops, place, kinds, seconds)
        loops.wait_until_all_train()
        print(output := "\n".join(loops.finish()), file=sys.stderr)
        results, steps, last = {*RESULT.findall(output)}, [*map(loops.steps, ranks)], loops.newest() + 1
    minutes, fresh = (time.monotonic() - begun_s) / 60, sum(each.count(0) for each in steps)
    back = max(before + 1 - after for each in steps for before, after in pairwise(each))
    loss, calm = float(max(results)[1]), calm_loss(last)
    print(
        f"{name}: streaming_diloco with int4, {WORKERS} workers, {last} steps, {minutes:.1f} minutes\n"
        f"{done['kill']} kills, {done['freeze']} freezes, {done['cut']} cut links, {done['nan']} NaN gradients; "
        f"the place was away for {OUTAGE_S:g} s\n"
        f"{fresh} starts from the initial model; no worker went back more than {back} steps\n"
        f"workers present {sum(map(len, steps)) / last / WORKERS:.1%}; "
        f"they end with {'the same' if len(results) == 1 else 'DIFFERENT'} weights\n"
        f"loss {loss:.4f}; without failures {calm:.4f}\n",
        flush=True,
    )
    return len(results) == 1 and fresh == WORKERS and back <= PERIOD and loss <= MOST_LOSS * calm
