"""Method, compression, processes per worker and the source of gradients are independent of failures.

The cases cover each valid pair of these choices. Three workers first train over gloo, and then as workers that may
fail. From step 8 on, a process is killed in the middle of each round of a mean, and its worker returns each time.
"""

import contextlib
import itertools
import json
import multiprocessing
import os
import signal
import time
import warnings
from typing import NamedTuple

import pytest
import torch
import torch.distributed as dist
from harness import SMALL, configure
from methods import CPU, exact
from rank_pool import serve
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.core.elastic import timing
from distsgd.core.elastic.connections import Connections
from distsgd.core.files import read_json, write_json
from distsgd.own_loop.script.fingerprints import checksum
from distsgd.own_loop.script.flat_model import local
from distsgd.runner.runs.files import read_rows
from distsgd.runner.training.components import Parts, assemble
from distsgd.runner.training.elastic import train_elastically

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
FORKS = multiprocessing.get_context("forkserver")
WORKERS, CALM, NEVER = 3, 8, 10**6
METHODS = {  # settings, and the compressions that suit it
    "allreduce": ({}, ["none", "int4", "top_k", "power_sgd"]),
    "diloco": ({"period": 2}, ["none", "int4", "top_k"]),
    "streaming_diloco": ({"period": 4, "overlap": 3}, ["none", "int4"]),
    "eager_diloco": ({"period": 2, "eager": False}, ["none", "int4"]),  # then the outer weights are shared too
    "error_reset": ({}, ["int4", "top_k"]),
    "sparseloco": ({"period": 2}, ["sparse_2bit"]),
    "sgp": ({}, ["none"]),
    "split_local_sgd": ({"period": 3, "overlap": 1}, ["none", "int4"]),
    "step_ahead": ({}, ["none", "rotated"]),
}


class Case(NamedTuple):
    method: str
    compression: str
    inside: str  # of a worker: one process, or two with DDP or FSDP2
    source: str

    @property
    def size(self):
        return 1 if self.inside == "one" else 2

    @property
    def deaths(self):
        """Before which of a mean's messages the victim dies. With three workers, each round has two."""
        if self.method == "sgp":
            return [0, 0, 0]
        if self.compression == "none":
            return [0, 1, 3]
        is_early = self.method in ("streaming_diloco", "eager_diloco", "split_local_sgd", "step_ahead")
        rounds = 1 if is_early else {"power_sgd": 6, "sparse_2bit": 3}.get(self.compression, 4)
        return [*range(1, 2 * rounds, 2)]  # the first and the last of several rounds are votes


def pairwise():
    left = [
        Case(method, compression, inside, source)
        for method, (_, compressions) in METHODS.items()
        for compression, inside, source in itertools.product(compressions, ("fsdp", "one", "ddp"), ("loop", "runner"))
        if inside != "fsdp" or (source == "loop" and compression != "power_sgd")
    ]
    covered = set()
    while new := max(({*itertools.combinations(case, 2)} - covered for case in left), key=len):
        yield next(case for case in left if new <= {*itertools.combinations(case, 2)})
        covered |= new


def shared_part(method, state):
    if method == "split_local_sgd":
        return [state.theta, state.m]
    if method == "step_ahead":
        return [state.x if state.theta is None else state.theta]
    if method == "streaming_diloco":
        return [each for fragment in state.fragments for each in (fragment.x, fragment.m)]
    return [] if method == "sgp" else [state.x, getattr(state, "m", None)]


class Process:
    """One start of one process. It notes its state after each step, and waits at the test's limits."""

    def __init__(self, case, folder, rank, start, limits, noted):
        self.case, self.folder, self.rank, self.start, self.limits = case, folder, rank, start, limits
        self.worker, self.local_rank = divmod(rank, case.size)
        self.step, self.noted, self.awaited = 0, noted, []

    def note(self, name, step, x, state):
        """Return whether training goes on."""
        shared = [checksum(each) for each in shared_part(self.case.method, state) if each is not None]
        row = {"step": step, "start": self.start, "x": checksum(x), "norm": float(x.norm()), "shared": shared}
        row["true_steps"] = step - (self.case.method == "step_ahead" and state.theta is not None)
        with (self.folder / f"{name}-{self.rank}.jsonl").open("a") as file:
            print(json.dumps(row), file=file)
        self.noted[self.rank] = reached = step * (name == "elastic")
        while reached >= CALM and any(self.noted[rank] < reached for rank in self.awaited):
            time.sleep(0.001)  # a death would also change the earlier steps of a worker that lags behind
        self.step = reached
        while self.step >= self.limits[0]:
            time.sleep(0.005)
        return step < (CALM if name == "gloo" else self.limits[1])

    def die_before_message(self, number):
        send, counted = Connections.send, itertools.count()
        self.awaited = [rank for rank in range(len(self.noted)) if rank // self.case.size != self.worker]

        def dying(connections, name, key, parts=()):
            if key[0] in ("part", "sum", "exchange") and self.step >= CALM and next(counted) == number:
                time.sleep(0.02)  # so that the earlier ones arrive
                os.kill(os.getpid(), signal.SIGKILL)
            send(connections, name, key, parts)

        Connections.send = dying

    @contextlib.contextmanager
    def process_group(self, name, rank, size):
        dist.init_process_group("gloo", init_method=f"file://{self.folder}/{name}", rank=rank, world_size=size)
        yield
        dist.barrier()
        dist.destroy_process_group()

    def runner(self, config):
        iterates = Parts.iterates

        def noted(parts, name="elastic"):
            return itertools.takewhile(
                lambda x: self.note(name, parts.worker.step, x, parts.worker.state), iterates(parts)
            )

        if self.start == 0:
            with self.process_group("all", self.rank, config.ranks):
                [*noted(parts := assemble(config, CPU), "gloo")]
                torch.save(parts.worker.save(), os.devnull)  # this ends the pending means
                parts.worker.close()
        Parts.iterates = noted
        os.environ["DISTSGD_WORKER_STORE"] = str(self.folder / f"store-{self.worker}-{self.start}")
        train_elastically(config, self.folder, CPU, self.rank)

    def loop(self, _):
        if self.start == 0:
            with self.process_group("all", self.rank, WORKERS * self.case.size):
                self.train("gloo", dist.new_subgroups(self.case.size)[0])
        with self.process_group(f"store-{self.worker}-{self.start}", self.local_rank, self.case.size):
            x = self.train("elastic", dist.group.WORLD, elastic=self.folder, rank=self.worker, workers=WORKERS)
        write_json(self.folder / f"final-{self.rank}.json", {"x": checksum(x)})

    def train(self, name, group, **elastic):
        torch.manual_seed(self.start)
        model = nn.Sequential(nn.Linear(6, 40), nn.Tanh(), nn.Linear(40, 21), nn.Tanh(), nn.Linear(21, 2))
        if self.case.inside.startswith("fsdp"):
            from torch.distributed.fsdp import fully_shard

            if self.case.inside == "fsdp with an empty shard":
                model = nn.Linear(6, 1)  # FSDP2 splits by rows
            fully_shard(model, mesh=(group := dist.device_mesh.DeviceMesh.from_group(group, "cpu")))
        settings = METHODS[self.case.method][0] | elastic | {"compression": self.case.compression, "timeout_s": 200}
        optimizer = torch.optim.AdamW(model.parameters(), lr=0.003, fused=self.case.inside == "fsdp")  # for speed
        optimizer = DistributedOptimizer(optimizer, model, self.case.method, worker=group, **settings)

        def weights():
            return torch.cat([local(each).flatten() for each in model.parameters()])

        for step in optimizer.steps(NEVER):
            if step and not self.note(
                name, step, weights(), optimizer._participant._stepper.boundary("the test").state
            ):
                break
            x = torch.randn(8, 6, generator=torch.Generator().manual_seed(100 * step + self.rank))
            (model(x) - x[:, :2].sin()).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad()
        optimizer.finish()
        return weights()


def main(process, config, death):
    warnings.simplefilter("error")
    torch.set_num_threads(1)
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    timing.LONGEST_BEAT_S = 0.05
    if death is not None:
        process.die_before_message(death)
    getattr(process, process.case.source)(config)


def config_of(case):
    settings = [f"algorithm.{key}={value}" for key, value in METHODS[case.method][0].items()]
    typed = (f"algorithm={case.method}", *settings, f"compression={case.compression}", "optimizer.lr=0.003")
    size = (f"nodes={WORKERS}", f"gpus_per_node={case.size}", "algorithm.worker=node", f"steps={NEVER}")
    return exact(configure(*SMALL, *typed, *size, "failures.collective=continue", "failures.detection_s=100"))


class Training:
    def __init__(self, case, folder, victim):
        serve()
        self.case, self.folder, self.victim, self.processes = case, folder, victim, {}
        self.config = config_of(case) if case.source == "runner" else None
        self.limits = FORKS.RawArray("q", [0, NEVER])  # the steps at which the workers wait, and end
        self.noted = FORKS.RawArray("q", WORKERS * case.size)  # the last step of each process

    def ranks(self, *workers):
        return [worker * self.case.size + place for worker in workers for place in range(self.case.size)]

    def start(self, worker, start, death=None):
        for rank in (ranks := self.ranks(worker)):
            arguments = Process(self.case, self.folder, rank, start, self.limits, self.noted), self.config
            self.processes[rank] = FORKS.Process(target=main, args=(*arguments, death if rank == ranks[-1] else None))
            self.processes[rank].start()

    def stop(self, *workers):
        for process in (self.processes.pop(rank) for rank in self.ranks(*workers) if rank in self.processes):
            process.kill()
            process.join()
        for worker in workers:  # as a launcher does
            for file in self.folder.rglob(f"worker-{worker:05d}*.json"):
                file.unlink()

    def rows(self, rank, name="elastic"):
        return [*read_rows(file)] if (file := self.folder / f"{name}-{rank}.jsonl").exists() else []

    def until(self, holds):
        """Let the workers take a few steps at a time."""
        deadline_s, [witness, *_] = time.monotonic() + 300, self.ranks((self.victim + 1) % WORKERS)
        while not holds():
            assert time.monotonic() < deadline_s
            assert all(each.is_alive() or rank in self.ranks(self.victim) for rank, each in self.processes.items())
            self.limits[0] = max((row["step"] for row in self.rows(witness)), default=0) + 3
            time.sleep(0.03)

    def run(self):
        first, last = self.ranks(self.victim)[0], self.ranks(self.victim)[-1]
        for worker in {*range(WORKERS)} - {self.victim}:
            self.start(worker, 0)
        for start, death in enumerate(self.case.deaths):
            self.start(self.victim, start, death)
            self.until(lambda: not self.processes[last].is_alive())
            assert self.processes[last].exitcode == -signal.SIGKILL
            self.stop(self.victim)
        self.start(self.victim, start + 1)
        self.until(lambda: sum(row["start"] > start for row in self.rows(first)) > 5)
        self.limits[1] = self.limits[0] + 1
        self.limits[0] = NEVER
        for process in self.processes.values():
            process.join(300)
            assert process.exitcode == 0


CASES = [*pairwise()]


@pytest.mark.parametrize("case", CASES, ids="-".join)
def test_survivors_share_one_state_whenever_a_process_dies(case, tmp_path):
    training = Training(case, tmp_path, victim=2 * (CASES.index(case) % 2))  # worker 0 also leads and is the donor
    try:
        training.run()
    finally:
        training.stop(*range(WORKERS))

    states = {}
    for rank in training.ranks(*range(WORKERS)):
        rows, over_gloo = training.rows(rank), training.rows(rank, "gloo")
        assert len(over_gloo) == CALM
        if case.method == "allreduce" and case.compression == "none" and case.size > 1:  # they add in another order
            assert [row["norm"] for row in rows[:CALM]] == pytest.approx([row["norm"] for row in over_gloo], rel=1e-5)
        else:
            assert rows[:CALM] == over_gloo
        for row, following in itertools.pairwise([*rows, rows[-1]]):
            if row["start"] == following["start"]:  # a victim may have ended a mean that the others took again
                shard = rank % case.size if case.inside == "fsdp" else 0
                assert states.setdefault((row["true_steps"], shard), row["shared"]) == row["shared"], (rank, row)
                assert states.setdefault((row["step"], shard, rank // case.size), row["x"]) == row["x"], (rank, row)
                assert row["norm"] < 100
    if case.source == "loop":
        finals = [read_json(tmp_path / f"final-{rank}.json") for rank in training.ranks(*range(WORKERS))]
        assert finals == finals[: 2 if case.inside == "fsdp" else 1] * (len(finals) // (1 + (case.inside == "fsdp")))
    else:
        assert 0 < read_json(tmp_path / "summary.json")["present_share"] < 1


def test_a_worker_returns_even_if_a_process_holds_no_trained_weights(tmp_path):
    training = Training(Case("diloco", "none", "fsdp with an empty shard", "loop"), tmp_path, victim=2)
    try:
        training.run()
    finally:
        training.stop(*range(WORKERS))
    finals = [read_json(tmp_path / f"final-{rank}.json") for rank in training.ranks(*range(WORKERS))]
    assert finals == finals[:2] * WORKERS


def test_workers_that_go_by_speed_share_one_state_too(tmp_path):
    training = Training(Case("streaming_diloco", "int4", "one", "runner"), tmp_path, victim=0)
    training.config.algorithm["base"]["by_speed"] = True
    try:
        training.run()
    finally:
        training.stop(*range(WORKERS))
    first, second, third = ([row["shared"] for row in training.rows(rank)] for rank in range(WORKERS))
    assert (first[-5:], second) == (third[-5:], third)
