"""Trains with the real `DistributedOptimizer` on simulated machines, which suffer the faults that a seed chooses.

python tests/simulation/scenarios.py 0 200            # prints each seed that breaks a rule
python tests/simulation/scenarios.py 17 --log         # replays one
python tests/simulation/scenarios.py 0 5 --workers 64
"""

import argparse
import gc
import logging
import signal
import tempfile
import time
import warnings
from collections import defaultdict
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from typing import NamedTuple
from unittest import mock

import torch
from virtual_network import PLACE, Dialler, Network, Store
from virtual_world import Process, World

from distsgd import DistributedOptimizer
from distsgd.core.environment import Environment, env
from distsgd.own_loop.mean_model.averaging import own_weights
from distsgd.own_loop.script.fingerprints import checksum

PERIOD, SAVE_EVERY, TIMEOUT_S = 2, 10, 300
LARGE, PIECE_BYTES = 10_000, 3000  # values of a model that takes many pieces
METHODS = {
    "allreduce": {},
    "diloco": {"period": PERIOD, "compression": "int8", "outer_momentum": 0.5},
    "local_sgd": {"period": PERIOD},
    "sparseloco": {"period": PERIOD, "flush": False, "compression": "sparse_2bit"},
    "sgp": {},
}
KINDS = "kill", "power cut", "freeze", "stuck", "NaN", "cut", "one-way cut", "isolation", "outage"
VARIANTS = {"kill": "notice", "isolation": "cut off", "cut": "reset"}  # SIGTERM; only from the workers; of a connection
OF_TWO = "cut", "one-way cut", "reset"


class Fault(NamedTuple):
    kind: str
    at_s: float
    lasts_s: float
    rank: int
    other: int = 0  # the far end of a cut
    messages: int = 0  # it waits until this rank has sent so many, so that only some others get their part


@dataclass
class Scenario:
    seed: int = 0
    workers: int = 3
    method: str = "sparseloco"
    faults: list = field(default_factory=list)
    steps: int = 70
    step_s: float = 2.0
    values: int = 200  # of the model
    delay_s: float = 0.02
    bandwidth: float = 1e6  # bytes per second
    relayed: tuple = ()
    host: int | None = None
    timeout_s: float = TIMEOUT_S
    late_s: dict = field(default_factory=dict)  # by rank
    full_handover: bool = False
    notice: int = signal.SIGTERM
    settings: dict = field(default_factory=dict)  # of the method, beside those in METHODS
    dtype: torch.dtype = torch.float32

    @classmethod
    def of(cls, seed, workers=None):
        """A place that dies with a worker cannot keep the final model, so then all must meet again before the end."""
        draw = World(seed).stream("scenario")
        workers, host = workers or draw.randint(2, 5), draw.choice([None, None, 0])
        steps, faults, at_s = 20 if host is None else 60, [], draw.uniform(0, 45 if host is None else 15)
        for _ in range(draw.randint(1, 4)):
            ranks, messages = draw.sample(range(workers), 2), draw.choice([0, draw.randint(1, 4 * workers)])
            faults.append(Fault(draw.choice(KINDS), at_s, draw.uniform(1, 25), *ranks, messages))
            at_s += draw.choice([0, draw.uniform(0, 7)])
        links = {"delay_s": draw.choice([0.001, 0.02, 0.15]), "bandwidth": draw.choice([1e9, 1e6, 2e3 * workers])}
        relayed = draw.choice([(), (), (workers - 1,)])
        method = draw.choice([*METHODS])
        is_large = "compression" in METHODS[method] and workers <= 5 and draw.random() < 0.8  # it is worth replaying
        faults = [
            each._replace(kind=VARIANTS.get(each.kind, each.kind)) if draw.random() < 0.3 else each for each in faults
        ]
        scenario = cls(seed, workers, method, faults, steps, values=LARGE if is_large else 200, **links)
        return replace(scenario, relayed=relayed, host=host, full_handover=draw.random() < 0.1)


class Training:
    def __init__(self, scenario, folder):
        self.scenario, self.folder, self.world = scenario, folder, World(scenario.seed)
        self.network = Network(self.world, scenario.delay_s, scenario.bandwidth, scenario.relayed, scenario.host)
        self.models = {}  # the checksum with which each rank has ended
        self.leaders = []  # at the end. Each would upload the final checkpoint
        self.troubles = {}  # the fault that each rank will meet in its next step
        self.setbacks = []  # of living workers, each as (rank, from step, to step)
        self.averages = defaultdict(set)  # the checksums that members had after a round, by their view and step
        self._starts, self._script = 0, Training.script
        self._away_s, self.world.on_exit = {}, self._exit

    def run(self, script=None):
        scenario, self._script = self.scenario, script or self._script
        for rank in range(scenario.workers):
            self.world.at(scenario.late_s.get(rank, 0), self.start, rank)
        for fault in scenario.faults:
            self.world.at(fault.at_s, self._suffer, fault)
        with installed(self.network):
            limit_s = 3 * scenario.timeout_s + 10 * scenario.steps * scenario.step_s
            self.world.run(lambda: len(self.models) == scenario.workers, limit_s)
        return self

    def broken_rule(self):
        if self.world.errors:
            return f"a healthy worker has failed: {self.world.errors[0]}"
        if len(self.models) < self.scenario.workers:
            return f"a wait does not end: only {sorted(self.models)} have finished"
        if len({*self.models.values()}) > 1:
            return f"the workers end with different models: {self.models}"
        if split := [key for key, found in self.averages.items() if len(found) > 1]:
            return f"members differ after a mean: (view, step) = {split[0]}"
        has_nan = any(fault.kind == "NaN" for fault in self.scenario.faults)  # a sound state wins, however old
        most = PERIOD + 1 + self.scenario.workers * (self.scenario.method == "sgp")  # by which members may differ
        if lost := [each for each in self.setbacks if each[1] - each[2] > most and not has_nan]:
            return f"an older state has won: (rank, from step, to step) = {lost[0]}"
        if lost := self._left_out_needlessly():
            return f"a healthy worker was left out: {lost[0]}"
        return None

    def _left_out_needlessly(self):
        """Those who have no fault must stay, if they are a majority and keep their meeting place.

        Even without the place, each fault may cost only one worker.
        """
        scenario = self.scenario
        if scenario.late_s:  # a late worker may bring a newer state
            return []
        harmed = {fault.rank for fault in scenario.faults if fault.kind != "outage"}
        harmed |= {fault.other for fault in scenario.faults if fault.kind in OF_TWO}
        keeps_place = scenario.host not in harmed and all(fault.kind != "outage" for fault in scenario.faults)
        left_out = {int(line.split()[2]): line for line in self.world.log if "was left out" in line}
        harms = sum(fault.kind != "outage" for fault in scenario.faults)
        if scenario.host is None and 2 * harms < scenario.workers and len(left_out) > harms:
            return [*left_out.values()][harms:]
        if 2 * len(harmed) >= scenario.workers or not keeps_place:
            return []
        return [line for rank, line in left_out.items() if rank not in harmed]

    def start(self, rank):
        self._starts += 1
        name = f"worker {rank}, start {self._starts}"
        self.network.processes[rank] = process = Process(name, rank, self.world.stream(name).uniform(1e3, 1e6))
        self.world.start(process, self._script, self, rank)

    def script(self, rank):
        """The loop of docs/own-loop.md."""
        with self.optimizer(rank) as (optimizer, weights):
            optimizer.load(f"{self.folder}/{rank}")
            for step in self.steps(optimizer):
                self.step(optimizer, weights, step)
                if (step + 1) % SAVE_EVERY == 0:
                    optimizer.save(f"{self.folder}/{rank}")
            self.finish(optimizer, weights)

    @contextmanager
    def optimizer(self, rank, /, start=None, lr=0.05, **changes):
        scenario = self.scenario
        model = torch.nn.ParameterList([torch.full([scenario.values], float(rank if start is None else start))]).to(
            scenario.dtype
        )
        team = {"elastic": "run", "rank": rank, "workers": scenario.workers, "timeout_s": scenario.timeout_s}
        inner = torch.optim.SGD(model.parameters(), lr, momentum=0.5)
        settings = METHODS.get(scenario.method, {"period": PERIOD}) | scenario.settings
        arguments = settings | team | {"full_handover": scenario.full_handover} | changes
        optimizer = DistributedOptimizer(inner, model, scenario.method, **arguments)
        try:
            yield optimizer, model[0]
        finally:
            optimizer._participant._stepper.close(drain=False)

    def steps(self, optimizer):
        before = 0
        for step in optimizer.steps(self.scenario.steps):
            if step < before:
                self.setbacks.append((optimizer.rank, before, step))
            yield (before := step)

    def step(self, optimizer, weights, step):
        """Autograd is left out, because a greenlet must not wait inside it."""
        self.world.sleep(self.scenario.step_s * self.world.running.random.uniform(0.9, 1.1))
        target = torch.arange(len(weights)).mul(step + 1 + optimizer.rank / 7).sin()
        weights.grad = weights.detach() - target.to(weights.dtype)
        match self.troubles.pop(optimizer.rank, None):
            case Fault("stuck", _, lasts_s):
                self.world.sleep(lasts_s)
            case Fault("NaN"):
                weights.grad[0] = torch.nan
        membership, was_sound = optimizer._participant._loop.transport.membership, weights.grad.isfinite().all()
        optimizer.step()
        optimizer.zero_grad()
        assert weights.isfinite().all() or not was_sound, "it has got another worker's NaN"
        if self.scenario.method != "sgp" and (step + 1) % PERIOD == 0 and membership.is_member:
            self.averages[membership.view.label, step].add(checksum(own_weights(optimizer._participant._stepper).x))

    def finish(self, optimizer, weights):
        optimizer.finish()
        self.models[optimizer.rank] = checksum(weights.detach())
        self.leaders += [optimizer.rank] * optimizer._participant._loop.has_led
        self.world.note(f"worker {optimizer.rank} ends with the model {self.models[optimizer.rank]}")

    def _suffer(self, fault):
        kind, _, lasts_s, rank, other, messages = fault
        network, until_s = self.network, self.world.time_s + lasts_s
        if messages:
            network.on_messages[rank] += [lambda: None] * (messages - 1)
            network.on_messages[rank].append(partial(self._suffer, fault._replace(messages=0)))
        if messages or rank in self.models:
            return
        far_end = f" to {other}" * (kind in OF_TWO)
        self.world.note(f"FAULT: {kind} of {rank}{far_end}, for {lasts_s:.1f} s")
        process, everybody = network.processes[rank], [PLACE, *network.processes]
        cuts = {
            "cut": [(rank, other), (other, rank)],
            "one-way cut": [(rank, other)],
            "cut off": [pair for each in network.processes for pair in ((rank, each), (each, rank))],
            "isolation": [pair for each in everybody for pair in ((rank, each), (each, rank))],
        }
        if kind in ("kill", "power cut") and not process.is_dead:
            network.kill(process, hangs_up=kind == "kill")
            self.world.at(until_s, self.start, rank)
        elif kind == "notice" and not process.is_dead:
            self._notify(process, lasts_s)
        elif kind == "reset":
            for socket in (each for each in process.sockets if each.other.process.rank == other):
                socket.shutdown()
                socket.other.shutdown()
        elif kind == "freeze":
            process.frozen_until_s = max(process.frozen_until_s, until_s)
        elif kind in ("stuck", "NaN"):
            self.troubles[rank] = fault
        elif kind == "outage":
            network.refuses_until_s = max(network.refuses_until_s, until_s)
        for pair in cuts.get(kind, ()):
            network.cut_until_s[pair] = max(network.cut_until_s[pair], until_s)

    def _notify(self, process, away_s):
        """Send a signal. The worker is started again so long after its end."""
        self._away_s[process] = away_s
        if callable(handler := process.handlers.get(self.scenario.notice)):
            self.world.start(process, handler, self.scenario.notice, None)
        else:
            self._exit(process)

    def _exit(self, process):
        if not process.is_dead and process.rank not in self.models:
            self.network.kill(process, hangs_up=True)
            self.world.at(self.world.time_s + self._away_s[process], self.start, process.rank)


@contextmanager
def installed(network):
    """Give the product the virtual clock, network and meeting place."""
    world = network.world
    handler = logging.Handler()
    handler.emit = lambda record: world.note(record.getMessage().removeprefix("distsgd: "))
    replaced = {
        "core.clock.SUSPENSIONS.awake_s": lambda: world.time_s,
        "core.elastic.connections.Dialler": partial(Dialler, network),
        "core.elastic.endpoint._own_hosts": lambda _: ["machine"],
        "core.elastic.packing.PIECE_BYTES": PIECE_BYTES,
        "core.elastic.rendezvous._pid_space": lambda: None,
        "core.meeting.blobs.UNDER_WAY": 1,  # the place's link is not shared here
        "own_loop.elastic.place.store_at": lambda *_: Store(network),
        "own_loop.storage.checkpoints.os.fsync": lambda _: None,
    }
    with ExitStack() as stack:
        for name, value in replaced.items():
            stack.enter_context(mock.patch(f"distsgd.{name}", value))
        names = [name for name in vars(Environment) if not name.startswith("_")]
        stack.enter_context(mock.patch.multiple(env, **{name: getattr(world, name) for name in names}))
        stack.enter_context(mock.patch.multiple(logging.getLogger("distsgd"), handlers=[handler], propagate=False))
        stack.enter_context(warnings.catch_warnings(action="always"))
        warnings.showwarning = lambda text, *_: world.note(text)
        stack.callback(gc.enable)
        gc.disable()  # it would call finalizers in the middle of another worker's thread
        yield


def simulate(scenario, script=None, folder=None):
    """The `folder` holds each rank's disk."""
    with nullcontext(str(folder)) if folder else tempfile.TemporaryDirectory() as folder:
        training = Training(scenario, folder).run(script)
    training.world.log = [line.replace(folder, ".") for line in training.world.log]
    return training


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("first", type=int)
    parser.add_argument("end", type=int, nargs="?", help="the seed after the last")
    parser.add_argument("--workers", type=int, help="by default 2 to 5")
    parser.add_argument("--log", action="store_true")
    options = parser.parse_args()
    torch.set_num_threads(1)
    seeds, broken, virtual_s = range(options.first, options.end or options.first + 1), 0, 0.0
    for seed in seeds:
        training = simulate(Scenario.of(seed, options.workers))
        virtual_s += training.world.time_s
        if options.log:
            print(training.scenario, *training.world.log, sep="\n")
        if rule := training.broken_rule():
            broken += 1
            print(f"seed {seed}: {rule}", flush=True)
    cpu_s = time.process_time()
    print(f"{broken} of {len(seeds)} seeds break a rule. {virtual_s:.0f} virtual seconds took {cpu_s:.0f} CPU seconds")
    raise SystemExit(bool(broken))


if __name__ == "__main__":
    main()
