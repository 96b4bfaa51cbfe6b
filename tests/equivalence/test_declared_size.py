"""A user's encoding counts with its `share`, in the simulator and on real processes, whatever its tensors hold."""

from dataclasses import dataclass
from functools import cache

import pytest
import torch
from harness import SMALL, configure, run_processes, simulated, trajectories
from refusals import refused

from distsgd.algorithms.compression.encoding import Encoding
from distsgd.algorithms.compression.quantization import SUITS
from distsgd.algorithms.compression.sparsification import TopK
from distsgd.runner.simulator.events.simulation import Simulation

pytestmark = pytest.mark.usefixtures("one_thread")

TASK = (*SMALL, "nodes=2", "steps=4", "batch_size=8")
METHODS = {
    "two phases": "algorithm=allreduce",
    "gossip": "algorithm=choco",
    "federated": "algorithm=fedavg algorithm.period=2",
    "background": "algorithm=streaming_diloco algorithm.period=2 algorithm.overlap=1 algorithm.fragments=1",
}


@dataclass
class Packed(Encoding):
    """Sends one byte per value."""

    feedback: bool = False
    suits = SUITS
    share = 1 / 4

    def encode(self, rows, stream):
        return ((100 * rows).round().to(torch.int8),)

    def decode(self, sent, like, stream):
        return sent[0].to(like.dtype) / 100


class Unpacked(Packed):
    """Keeps the same levels in floats."""

    def encode(self, rows, stream):
        return (super().encode(rows, stream)[0].float(),)


class Sizeless(Packed):
    share = None


class Inheriting(TopK):
    pass


def words(name, method):
    return *TASK, *METHODS[method].split(), f"compression={__name__}:{name}"


def counted(*typed):
    """Return each worker's bytes, and the time."""
    simulation = Simulation(configure(*typed, "launcher=simulated"), torch.device("cpu"))
    simulated(simulation)
    return [worker.breakdown.bytes_sent for worker in simulation.cluster.workers], simulation.cluster.engine.now


@pytest.mark.parametrize("more", ["seed=0", "cost.message_bytes=1e8", "gpus_per_node=2 algorithm.worker=node"])
@pytest.mark.parametrize("method", METHODS)
def test_it_takes_the_bytes_and_time_of_one_that_packs_its_bits(method, more):
    (sent, seconds), (packed, packed_s) = (
        counted(*words(name, method), *more.split()) for name in ("Unpacked", "Packed")
    )
    assert [*sent, seconds] == pytest.approx([*packed, packed_s], rel=1e-6)


@cache
def on_processes(shape):
    configs = [configure(*words(name, method), *shape) for method in METHODS for name in ("Unpacked", "Packed")]
    return run_processes(trajectories, configs[0].ranks, configs)


@pytest.mark.multiproc
@pytest.mark.slow
@pytest.mark.parametrize("shape", [(), ("gpus_per_node=2", "algorithm.worker=node")])
@pytest.mark.parametrize("method", METHODS)
def test_real_processes_count_the_same(method, shape):
    at = 2 * [*METHODS].index(method)
    unpacked, packed = on_processes(shape)[0][at : at + 2]
    assert unpacked["bytes_sent"] == packed["bytes_sent"] == counted(*words("Unpacked", method), *shape)[0][0]


@pytest.mark.multiproc
@pytest.mark.slow
@pytest.mark.parametrize("method", ["two phases", "background"])
def test_so_do_processes_that_may_fail(method):
    configs = [configure(*words(name, method), "failures.collective=continue") for name in ("Unpacked", "Packed")]
    unpacked, packed = run_processes(trajectories, 2, configs)[0]
    assert unpacked["bytes_sent"] == packed["bytes_sent"]


def test_an_inherited_share_of_a_built_in_encoding_declares_nothing():
    assert counted(*words("Inheriting", "gossip"), "compression.kept=0.1") == counted(
        *TASK, "algorithm=choco", "compression=top_k", "compression.kept=0.1"
    )


def test_only_a_run_whose_bytes_were_others_is_made_again():
    assert "declared_size" in configure(*words("Unpacked", "gossip")).corrections
    assert "declared_size" not in configure(*words("Packed", "gossip")).corrections


def test_a_share_that_is_no_number_is_refused():
    with refused("compression", mentions="share"):
        configure(*words("Sizeless", "gossip"))
