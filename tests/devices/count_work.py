"""Count what a compressed mean asks of a GPU: launches, NCCL's batches, waits of the host, and memory.

    python tests/devices/count_work.py

Real processes train a `DistributedOptimizer` on the stand-in. Eight models of a billion parameters would not fit, so
the model and the smallest pieces shrink by the same factor, which leaves the same cuts. `--whole` checks that.
"""

import argparse
import gc
import sys
import tempfile
from contextlib import closing, contextmanager
from itertools import product
from pathlib import Path
from unittest import mock

import stand_in
from machines import Machines

VALUES = 3_906_250  # of the shrunk model
SIZES = {"125M": 125_000_000, "1B": 1_000_000_000}
METHODS = {
    "int8": {"method": "diloco", "compression": "int8", "outer_momentum": 0.5},
    "int4": {"method": "diloco", "compression": "int4", "outer_momentum": 0.5},
    "sparseloco": {"method": "sparseloco", "flush": False},
}
BACKENDS = {"NCCL": "nccl", "elastic": None, "gloo": "gloo"}
RESNETS = """launcher=simulated launcher.threads=1 device=cpu nodes=16 gpus_per_node=1 model=resnet20 batch_size=4
    dataset=synthetic dataset.shape=[3,8,8] dataset.train_samples=6400 dataset.test_samples=16"""


@contextmanager
def counting(found):
    """Note the counts of the last compressed mean, from the check of its values to its end."""
    import torch
    import torch.distributed as dist

    from distsgd.own_loop.worker import LoopWorker

    check, compressed_mean, batch = LoopWorker.check, LoopWorker._compressed_mean, dist.batch_isend_irecv

    def first_check(*arguments):
        torch.cuda.reset_peak_memory_stats()
        found.update(before=stand_in.counts(), batches=0)
        return check(*arguments)

    def counted_batch(operations):
        found["batches"] += 1
        return batch(operations)

    async def counted_mean(worker, kind, x, *arguments):
        mean = await compressed_mean(worker, kind, x, *arguments)
        after, before = stand_in.counts(), found.pop("before")
        found.update({name: after[name] - before[name] for name in ("launches", "syncs", "pageable")})
        found["memory"] = (after["peak"] - before["live"]) / x.nbytes
        return mean

    with (
        mock.patch.multiple(LoopWorker, check=first_check, _compressed_mean=counted_mean),
        mock.patch.object(dist, "batch_isend_irecv", counted_batch),
    ):
        yield


def work_of(machine, settings, parameters, shrink):
    """Return the counts of the second mean. `memory` is what it adds on the GPU, in model sizes."""
    import torch
    from small_pieces import shrunk_pieces

    from distsgd import DistributedOptimizer

    found, layers = {}, 16
    torch.manual_seed(machine.rank)
    model = torch.nn.ParameterList(torch.zeros(parameters // shrink // layers + 1) for _ in range(layers))
    inner = torch.optim.AdamW(model.to(machine.device).parameters(), fused=True)
    with shrunk_pieces(shrink), counting(found):
        optimizer = DistributedOptimizer(inner, model, period=1, **settings, **machine.team)
        for _ in optimizer.steps(2):
            for each in model:
                each.grad = torch.randn_like(each)
            optimizer.step()
            optimizer.zero_grad()
        counted = dict(found)
        optimizer.finish()
    return counted


def most_work(machines, workers, method, parameters, backend, is_whole=False):
    """Return the largest counts of all workers."""
    shrink = 1 if is_whole else parameters // VALUES
    found = machines.run(work_of, ["cuda"] * workers, METHODS[method], parameters, shrink, backend=BACKENDS[backend])
    return {name: max(each[name] for each in found) for name in found[0]}


def step_ahead_of(machine, parameters, shrink):
    """Return the counts of a whole late step with its provisional one. `memory` includes the model and AdamW."""
    import torch
    from small_pieces import shrunk_pieces

    from distsgd import DistributedOptimizer

    layers = 64
    torch.manual_seed(machine.rank)
    gc.collect()  # or an earlier training in this process is freed while this one is counted
    others = stand_in.counts()["live"]
    model = torch.nn.ParameterList(torch.zeros(parameters // shrink // layers + 1) for _ in range(layers))
    inner = torch.optim.AdamW(model.to(machine.device).parameters(), fused=True)
    with shrunk_pieces(shrink):
        optimizer = DistributedOptimizer(inner, model, "step_ahead", **machine.team)
        for _ in optimizer.steps(5):
            for each in model:
                each.grad = torch.randn_like(each)
            torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
            torch.cuda.reset_peak_memory_stats()
            before = stand_in.counts()
            optimizer.step()
            after = stand_in.counts()
            optimizer.zero_grad()
        optimizer.finish()
    counted = {name: after[name] - before[name] for name in ("launches", "syncs", "pageable")}
    return counted | {"memory": (after["peak"] - others) / sum(each.nbytes for each in model)}


def most_in_a_step_ahead(machines, workers, parameters, backend):
    found = machines.run(step_ahead_of, ["cuda"] * workers, parameters, parameters // VALUES, backend=BACKENDS[backend])
    return {name: max(each[name] for each in found) for name in found[0]}


def simulated_step_of(machine, typed):
    """Return the counts of one simulated step of 16 ResNet-20s, with its records."""
    from harness import configure
    from runs import GPU

    from distsgd.runner.simulator.run import simulate

    def counts(steps):
        words = f"{RESNETS} {typed} steps={steps}".split()
        config, before = configure(*words), stand_in.counts()
        with tempfile.TemporaryDirectory() as folder:
            simulate(config, Path(folder), GPU)
        return stand_in.counts() - before

    _, short, long = map(counts, (1, 2, 10))
    return {name: (long[name] - short[name]) / 8 for name in ("launches", "syncs")}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workers", type=int, nargs="+", default=[2, 8])
    parser.add_argument("--sizes", nargs="*", choices=SIZES, default=[*SIZES])
    parser.add_argument("--whole", action="store_true", help="do not shrink; a worker takes 36 bytes per parameter")
    options = parser.parse_args()
    sys.path.append(str(Path(__file__).parents[1]))
    stand_in.native.built()
    print("| mean | transport | workers | parameters | launches | NCCL batches | waits of the host | more memory |")
    print("|---|---|--:|--:|--:|--:|--:|--:|")
    with closing(Machines()) as machines:
        for method, backend, workers, size in product(METHODS, BACKENDS, options.workers, options.sizes):
            work = most_work(machines, workers, method, SIZES[size], backend, options.whole)
            counts = " | ".join(f"{work[name]:,}" for name in ("launches", "batches", "syncs"))
            print(f"| {method} | {backend} | {workers} | {size} | {counts} | {work['memory']:.2f} |", flush=True)
        print("\n| a whole step of step_ahead | workers | parameters | launches | waits of the host | all memory |")
        print("|---|--:|--:|--:|--:|--:|")
        for backend, workers, size in product(BACKENDS, (2, 4), options.sizes):
            work = most_in_a_step_ahead(machines, workers, SIZES[size], backend)
            counts = f"{work['launches']:,} | {work['syncs']} | {work['memory']:.2f}"
            print(f"| {backend} | {workers} | {size} | {counts} |", flush=True)
        print("\n| a simulated step of 16 ResNet-20s | launches | waits of the host |\n|---|--:|--:|")
        for method, batched in product(("allreduce", "sgp", "local_sgd"), ("false", "auto")):
            [work] = machines.run(simulated_step_of, ["cuda"], typed := f"algorithm={method} problem.batched={batched}")
            print(f"| {typed} | {work['launches']:,.0f} | {work['syncs']:.1f} |", flush=True)


if __name__ == "__main__":
    main()
