"""Compressed messages are charged at the compression ratio of `cost.network`."""

import math
from importlib import import_module
from pathlib import Path

import pytest
import torch
from harness import SMALL, configure, simulated

from distsgd import algorithms
from distsgd.algorithms.compression.power_sgd import PowerSGD
from distsgd.algorithms.decoupled_momentum import DeMo
from distsgd.algorithms.worker import Layer
from distsgd.runner.settings.identity import BY_SHAPE
from distsgd.runner.simulator.events.simulation import Simulation

CPU = torch.device("cpu")
NETWORK = "cost.network={_target_: distsgd.models.mlp, shape: [1, 10, 20], classes: 10, hidden: [300]}"
METHODS = {"algorithm=decoupled_momentum": DeMo(), "algorithm=allreduce compression=power_sgd": PowerSGD()}


def sent(*typed):
    """Return the fraction of a full vector that a worker sends per step."""
    config = configure(*SMALL, "nodes=2", "steps=3", "launcher=simulated", "gpus_per_node=1", *typed)
    simulation = Simulation(config, CPU)
    simulated(simulation)
    [worker, _] = simulation.cluster.workers
    return worker.breakdown.bytes_sent / worker.step / simulation.cluster.vector_bytes


@pytest.mark.parametrize("name", METHODS)
def test_a_message_is_as_large_as_that_networks(name):
    own = sent(*name.split(), "model.hidden=[300]", "cost.message_bytes=1000000000")
    stood_for = sent(*name.split(), "model.hidden=[16]", "cost.message_bytes=1000000000", NETWORK)
    network = [(300, 200), (300,), (10, 300), (10,)]
    ends = [sum(map(math.prod, network[:place])) for place in range(5)]
    layers = [Layer("", shape, slice(*ends[place : place + 2])) for place, shape in enumerate(network)]
    assert stood_for == pytest.approx(METHODS[name].share_by_shape(layers), rel=0.01)
    assert stood_for != pytest.approx(own, rel=0.01)  # an image has 64 inputs, not 200


def test_other_methods_send_in_proportion():
    assert sent("algorithm=dpsgd", "cost.message_bytes=1000000", NETWORK) == 1


def test_a_cost_of_time_alone_leaves_messages_as_they_are():
    method = ("algorithm=allreduce", "compression=power_sgd")
    assert sent(*method, "cost=resnet50_v100", "cost.message_bytes=null") == sent(*method)


def test_identities_know_who_sends_by_shape():
    found = {
        f"{module.__name__}.{name}"
        for module in map(import_module, (f"distsgd.algorithms.{name}" for name in modules()))
        for name, value in vars(module).items()
        if hasattr(value, "share_by_shape") and value.__module__ == module.__name__
    }
    assert found == BY_SHAPE


def modules():
    folder = Path(algorithms.__path__[0])
    return [".".join(path.relative_to(folder).with_suffix("").parts) for path in folder.rglob("[a-z]*.py")]
