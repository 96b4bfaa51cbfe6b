"""Rehearses every method with tensors that say they are on a GPU, but hold no numbers (torch's FakeTensorMode).

Mixing devices raises an error there, and so does reading a value, which would make the host wait for a real GPU.
"""

from collections import Counter
from types import SimpleNamespace
from unittest import mock

import pytest
import torch
from harness import configure, run_processes
from methods import OPTIONS
from offloading import OFFLOADING
from torch._subclasses import FakeTensorMode
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from distsgd.algorithms.compression import sparsification
from distsgd.algorithms.decoupled_momentum import cosines
from distsgd.core.real.driver import Request
from distsgd.core.real.transport import GroupTransport
from distsgd.core.serialization import instances_in
from distsgd.runner.config import conf_dir
from distsgd.runner.runtimes.gradients import Source
from distsgd.runner.runtimes.virtual.simulator import VirtualWorker
from distsgd.runner.training import components, simulation

GPU, STEPS = torch.device("cuda", 0), 4
SMALL = ("launcher=simulated", "cluster=laptop", "nodes=2", "device=cpu", "model.hidden=[16]", f"steps={STEPS}")
SOON = {"period": 2, "K1": 1, "K2": 2, "T": 2, "T_local": 1, "tau": 2, "n_fetch": 2, "n_push": 2, "fragments": 1}
COMPRESSIONS = sorted({path.stem for path in (conf_dir() / "compression").glob("*.yaml")} - {"none"})
OPTIMIZERS = sorted(path.stem for path in (conf_dir() / "optimizer").glob("*.yaml"))


class HostWork(TorchDispatchMode):
    """Counts the blocking copies between the host and the GPU, and the random numbers that the host draws."""

    def __init__(self):
        super().__init__()
        self.counts = Counter()

    def __torch_dispatch__(self, function, types, arguments=(), options=None):
        options = options or {}
        if function.__name__.startswith("_fused_"):  # torch cannot fake these optimizer kernels
            assert len({each.device for each in tree_leaves(arguments) if isinstance(each, torch.Tensor)}) == 1
            return None
        if function is torch.ops.aten._local_scalar_dense.default and arguments[0].is_cpu:
            return 1.0  # the host may read its own tensors, but they are fake too
        if function is torch.ops.aten.rand.generator:
            self.counts["drawn"] += arguments[0][0]
        result = function(*arguments, **options)
        if function is torch.ops.aten._to_copy.default and result.device != arguments[0].device:
            self.counts["blocking copies"] += not options.get("non_blocking")
        return result


class ForwardPasses(Source):
    """Runs the model at x. The backward pass cannot run without a GPU, so the gradient is made up."""

    def __init__(self, problem):
        self.problem = problem

    def begin(self, x, ranks, slot, draw):
        assert x.device == GPU
        parameters = dict(zip(self.problem.names, self.problem.views(x), strict=True))
        loss = torch.func.functional_call(self.problem.model, parameters, torch.zeros(2, 1, 8, 8, device=GPU)).mean()
        return SimpleNamespace(result=lambda: ([loss] * len(ranks), [x * loss for _ in ranks]))


def shorten(method):
    """Make each phase and each interval of a method end within the run."""
    method |= {key: min(value, method[key]) for key, value in SOON.items() if method.get(key)}
    method |= {"after_steps": 1} if "after_steps" in method else {}
    for inner in method.values():
        if isinstance(inner, dict):
            shorten(inner)


def rehearse(monkeypatch, *typed):
    """Return what the host did in the second half of a run, after any first-time work."""
    config, fake, host = configure(*SMALL, *typed), FakeTensorMode(allow_non_fake_inputs=True), HostWork()
    shorten(config["algorithm"])
    make_problem, devices, at_half = simulation.make_problem, set(), []

    def on_gpu(*arguments):
        problem = make_problem(*arguments)
        with fake:
            problem.x0 = problem.x0.to(GPU)
        return problem

    def stepped(worker, x):
        devices.add(x.device)
        if worker.draw <= STEPS // 2:
            at_half[:] = [host.counts.copy()]

    monkeypatch.setattr(simulation, "make_problem", on_gpu)
    monkeypatch.setattr(VirtualWorker, "last_loss", property(lambda worker: worker.rank))  # LSGD has to read it
    run = simulation.Simulation(config, torch.device("cpu"))
    run.learn_from(ForwardPasses(run.replicas.problem))
    try:
        cosines.cache_clear()
        with fake, host:
            run.run(stepped)
    finally:
        cosines.cache_clear()  # it now holds fake tensors
        run.close()
    assert devices == {GPU}
    return host.counts - at_half[0]


@pytest.mark.parametrize("option", OPTIONS)
def test_a_method_stays_on_the_gpu(monkeypatch, option):
    assert not rehearse(monkeypatch, f"algorithm={option}")["blocking copies"]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("name", COMPRESSIONS)
def test_a_compression_stays_on_the_gpu(monkeypatch, name):
    method = ["algorithm=sparseloco", "algorithm.period=2"] * (name == "sparse_2bit")  # it takes no gradients
    assert not rehearse(monkeypatch, *method, f"compression={name}")["blocking copies"]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("name", OPTIMIZERS)
def test_an_optimizer_stays_on_the_gpu(monkeypatch, name):
    assert not rehearse(monkeypatch, f"optimizer={name}")


@pytest.mark.parametrize("typed", ["algorithm=sparta", "compression=random_k"])
def test_the_gpu_draws_its_own_places_if_there_are_many(monkeypatch, typed):
    with monkeypatch.context() as inner:
        assert rehearse(inner, typed)["drawn"]
    monkeypatch.setattr(sparsification, "FEW_PLACES", 10)
    assert not rehearse(monkeypatch, typed)


class Echo(GroupTransport):
    """The other worker sends what this one does, because fake tensors cannot travel."""

    def mean(self, x, group, **_):
        return Request(x.clone)

    def exchange(self, outgoing, incoming, like):
        return Request(lambda: dict(outgoing))


def rehearse_offload(configs):
    fake, make_problem = FakeTensorMode(allow_non_fake_inputs=True), components.make_problem

    def on_gpu(*arguments):
        problem = make_problem(*arguments)
        with fake:
            problem.x0, problem.device = problem.x0.to(GPU), GPU
        return problem

    for config in configs:
        with mock.patch.object(components, "make_problem", on_gpu):
            parts = components.assemble(config, torch.device("cpu"))
        worker = parts.worker
        worker.transport, worker._gradient_of = Echo(worker, worker.wire), lambda x, *_: x * 2
        with fake, HostWork():
            for x in parts.iterates():
                assert x.device == GPU
            kept = instances_in([worker.state, worker.error_feedback], torch.Tensor)
            model = parts.algorithm.mass(worker.state)
            large = [each for each in kept if each.numel() > len(x) / 8 and each is not model]
            assert {each.device.type for each in large} == {"cpu"}, config["algorithm"]


@pytest.mark.slow
@pytest.mark.multiproc
def test_with_offload_only_the_model_stays_on_the_gpu():
    common = "launcher=local nodes=2 device=cpu model.hidden=[64,64] steps=4 offload=true"
    configs = [configure(*common.split(), *typed.split()) for typed in OFFLOADING]
    run_processes(rehearse_offload, 2, configs)
