"""Check the error and size of compressed messages, and the methods that send them."""

from functools import cache
from random import Random
from typing import Any

import pytest
import torch
from harness import SMALL, configure, relative, run_processes, simulated, trajectories
from hypothesis import given
from hypothesis import strategies as st
from references import Reference
from refusals import refused
from test_formulas import SETTINGS, STEPS
from torch import Tensor

from distsgd.algorithms.compression.encoding import Encoding, Nothing
from distsgd.algorithms.compression.quantization import BFloat16, Quantized, Sign
from distsgd.algorithms.compression.sparsification import RandomK, TopK
from distsgd.algorithms.worker import Group
from distsgd.core.stand_in import STAND_IN
from distsgd.runner.errors import RunFailedError
from distsgd.runner.settings.config import conf_dir
from distsgd.runner.simulator.events.simulation import Simulation

pytestmark = pytest.mark.usefixtures("one_thread")

CPU = torch.device("cpu")
OPTIONS = sorted(path.stem for path in (conf_dir() / "compression").glob("*.yaml"))
ENCODINGS = {
    "none": Nothing(),
    "bfloat16": BFloat16(),
    "int8": Quantized(8),
    "int4": Quantized(4),
    "top_k": TopK(0.1),
    "random_k": RandomK(0.1),
    "sign": Sign(),
}
TASK = (*SMALL, "nodes=3", "epochs=1", "dataset.train_samples=120", "optimizer.lr=0.05")


def returned(way: Encoding, rows: Tensor, seed: int = 0) -> Tensor:
    return way.decode(way.encode(rows, Random(seed)), rows, Random(seed))


@given(st.integers(1, 3), st.integers(1, 999), st.integers(0, 99))
def test_small_integers_and_fully_kept_vectors_are_lossless(rows, length, seed):
    stream = torch.Generator().manual_seed(seed)
    for bits, largest in ((8, 127), (4, 7)):
        x = torch.randint(-largest, largest + 1, (rows, length), generator=stream).double()
        assert torch.equal(returned(Quantized(bits), x), x)
    assert torch.equal(returned(BFloat16(), x), x)
    x = torch.randn(rows, length, generator=stream)
    for way in (Nothing(), TopK(1.0), RandomK(1.0)):
        assert torch.equal(returned(way, x, seed), x)


@given(st.integers(1, 999), st.integers(0, 99), st.sampled_from([1e-30, 1.0, 1e30]))
def test_the_compression_error_is_bounded(length, seed, size):
    x = torch.randn(1, length, generator=torch.Generator().manual_seed(seed)) * size
    for bits in (8, 4):  # half a unit of the last place, which may be twice as large as it has to
        assert (returned(Quantized(bits), x) - x).abs().max() <= x.abs().max() / (2 ** (bits - 1) - 1)
    assert (returned(BFloat16(), x) - x).abs().max() <= x.abs().max() / 2**8
    some = returned(TopK(0.1), x)
    kept = some != 0
    assert torch.equal(some[kept], x[kept])
    assert (x - some).abs().max() <= x[kept].abs().min()
    sign = returned(Sign(), x)
    assert torch.equal(sign >= 0, x >= 0)
    assert sign.abs().unique().numel() == 1


@pytest.mark.parametrize("name", ENCODINGS)
def test_the_encoded_size_matches_the_declared_share(name):
    way, x = ENCODINGS[name], torch.randn(1, 100_000)
    nbytes = sum(part.nbytes for part in way.encode(x, Random(0)))
    assert nbytes == pytest.approx(way.share * x.nbytes, rel=0.01)


@pytest.mark.parametrize("name", ["none", "bfloat16", "int8", "int4", "top_k", "sign"])
@pytest.mark.parametrize("value", [torch.inf, torch.nan])
def test_non_finite_values_stay_non_finite(name, value):
    x = torch.ones(1, 1000)
    x[0, 300] = value
    assert not returned(ENCODINGS[name], x)[0, 300].isfinite()


# Means -----------------------------------------------------------------------------------------------------------


class Apart:
    """A worker whose means are driven by hand, without a clock."""

    def __init__(self, rank: int, layers: Any = ()) -> None:
        self.rank, self.layers, self.progress = rank, layers, 0

    def random(self, purpose: str, *keys: int) -> Random:
        return Random(f"{purpose} {keys}")

    def exchange(self, outgoing: Any, incoming: Any) -> Any:
        return Asked(("exchange", outgoing))

    def all_reduce(self, x: Tensor, group: Group) -> Any:
        return Asked(("mean", x))


class Asked:
    def __init__(self, what: Any) -> None:
        self.what = what

    def __await__(self) -> Any:
        return (yield self.what)


def means(way: Any, xs: list[Tensor], memories: list[dict[str, Tensor]], layers: Any = ()) -> list[Tensor]:
    """Compute one compressed mean and return each worker's result."""
    group = Group(tuple(range(len(xs))))
    tasks = [way.mean(Apart(j, layers), x, group, memories[j]) for j, x in enumerate(xs)]
    answers: list[Any] = [None] * len(xs)
    while True:
        asked, done = [], []
        for task, answer in zip(tasks, answers, strict=True):
            try:
                asked.append(task.send(answer))
            except StopIteration as end:
                done.append(end.value)
        if done:
            return done
        if asked[0][0] == "mean":
            answers = [torch.stack([x for _, x in asked]).mean(0)] * len(xs)
        else:
            answers = [{i: sent[j] for i, (_, sent) in enumerate(asked) if j in sent} for j in range(len(xs))]


def drawn(workers: int, length: int, seed: int) -> list[Tensor]:
    stream = torch.Generator().manual_seed(seed)
    # Multiples of 2^-20: sums of them are exact in float64, whatever their order.
    return [torch.randint(-(2**20), 2**20, (length,), generator=stream).double() / 2**20 for _ in range(workers)]


@pytest.mark.slow
@given(st.sampled_from(["top_k", "random_k", "int8", "int4"]), st.integers(1, 300), st.integers(0, 99))
def test_error_feedback_keeps_the_exact_residual(name, length, seed):
    way = ENCODINGS[name].__class__(feedback=True)
    workers, memories = 4, [{} for _ in range(4)]
    total, got = torch.zeros(length).double(), torch.zeros(length).double()
    for step in range(3):
        xs = drawn(workers, length, seed + step)
        each = means(way, xs, memories)
        assert all(torch.equal(each[0], other) for other in each)
        total, got = total + torch.stack(xs).sum(0), got + workers * each[0]
    left = torch.stack([memory["vectors"].flatten()[:length] for memory in memories]).sum(0)
    if name != "random_k":  # each worker also keeps the error of its own part of the mean
        left = left + workers * torch.cat([memory["means"].flatten() for memory in memories])[:length]
    assert torch.equal(got + left, total)


@given(st.sampled_from(["top_k", "random_k", "int8", "int4"]), st.integers(1, 300), st.integers(0, 99))
def test_message_plus_residual_equals_the_input_exactly(name, length, seed):
    stream = torch.Generator().manual_seed(seed)
    rows = torch.randn(2, length, generator=stream).double() * 10 ** torch.randn(2, length, generator=stream)
    left = rows - returned(ENCODINGS[name], rows, seed)
    assert torch.equal(returned(ENCODINGS[name], rows, seed) + left, rows)


def layers_of(*shapes: tuple[int, ...]) -> list[Any]:
    from distsgd.algorithms.worker import Layer

    layers, begin = [], 0
    for number, shape in enumerate(shapes):
        length = torch.Size(shape).numel()
        layers.append(Layer(f"{number}", shape, slice(begin, begin + length)))
        begin += length
    return layers


def test_power_sgd_recovers_low_rank_matrices_and_keeps_the_residual():
    from distsgd.algorithms.compression.power_sgd import PowerSGD

    layers = layers_of((30, 5, 4), (30,), (3, 3), ())
    length = layers[-1].place.stop
    stream = torch.Generator().manual_seed(0)
    low = torch.randn(30, 2, generator=stream).double() @ torch.randn(2, 20, generator=stream).double()
    xs = [torch.cat([share * low.flatten(), torch.randn(40, generator=stream).double()]) for share in (0.5, 1.5)]
    [mean, _] = means(PowerSGD(2), xs, [{}, {}], layers)
    assert relative(mean, (xs[0] + xs[1]) / 2) <= 1e-12
    assert torch.equal(mean[600:], ((xs[0] + xs[1]) / 2)[600:])  # vectors and small matrices are sent in full

    xs = [torch.randn(length, generator=stream).double() for _ in range(2)]
    assert torch.equal(means(PowerSGD(20), xs, [{}, {}], layers)[0], (xs[0] + xs[1]) / 2)  # sent in full
    factors = PowerSGD(20)
    factors.pays = lambda layer: layer.shape == (30, 5, 4)  # type: ignore[method-assign]
    assert relative(means(factors, xs, [{}, {}], layers)[0], (xs[0] + xs[1]) / 2) <= 1e-12
    memories: list[dict[str, Tensor]] = [{}, {}]
    total, got = torch.zeros(length).double(), torch.zeros(length).double()
    for _ in range(5):
        total, got = total + (xs[0] + xs[1]) / 2, got + means(PowerSGD(2), xs, memories, layers)[0]
    assert relative(got + (memories[0]["left out"] + memories[1]["left out"]) / 2, total) <= 1e-12


# Methods ---------------------------------------------------------------------------------------------------------

METHODS = {
    **{
        f"allreduce {name}": ("algorithm=allreduce", f"compression={name}") for name in OPTIONS if name != "sparse_2bit"
    },
    **{f"choco {name}": ("algorithm=choco", f"compression={name}") for name in ENCODINGS},
    **{f"error_reset {name}": ("algorithm=error_reset", f"compression={name}") for name in ("sign", "top_k")},
    "diloco int4": ("algorithm=diloco", "algorithm.period=2", "compression=int4"),
    "streaming_diloco int4": ("algorithm=streaming_diloco", "algorithm.period=4", "compression=int4"),
    "eager_diloco int8": ("algorithm=eager_diloco", "algorithm.period=3", "compression=int8"),
    "split_local_sgd int8": (
        "algorithm=split_local_sgd",
        "algorithm.period=3",
        "algorithm.overlap=1",
        "compression=int8",
    ),
    "sparseloco": ("algorithm=sparseloco", "algorithm.period=2"),
    "sasgd int8": ("algorithm=sasgd", "algorithm.T=2", "compression=int8"),
    "streaming_diloco int4 waiting": (
        *("algorithm=streaming_diloco", "algorithm.period=4", "algorithm.overlap=0", "compression=int4"),
    ),
    "local_sgd sign": ("algorithm=local_sgd", "algorithm.period=2", "compression=sign"),
    "allreduce int8 with feedback": ("algorithm=allreduce", "compression=int8", "compression.feedback=true"),
}
SHAPES = {"3x1": ("nodes=3",), "2x2": ("nodes=2", "gpus_per_node=2")}


@cache
def on_processes(shape: str) -> list[Any]:
    configs = [configure(*TASK, *METHODS[name], *SHAPES[shape]) for name in METHODS]
    return run_processes(trajectories, 3 if shape == "3x1" else 4, configs)


@pytest.mark.multiproc
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("name", METHODS)
def test_processes_and_simulator_agree(name, shape):
    typed = ("launcher=simulated", "launcher.threads=1", "cluster=laptop", "gpus_per_node=1")
    simulation = Simulation(configure(*TASK, *METHODS[name], *typed, *SHAPES[shape]), CPU)
    iterates = simulated(simulation)
    is_plain = name in ("allreduce none", "allreduce random_k", "allreduce power_sgd")  # in the order of gloo's ring
    for process, each in enumerate(on_processes(shape)):
        real = each[list(METHODS).index(name)]
        if (is_plain and (shape == "3x1" or name == "allreduce none")) or name == "eager_diloco int8":
            assert relative(iterates[process], real["iterates"]) <= 1e-4
        else:
            assert torch.equal(iterates[process], real["iterates"])
        worker = simulation.cluster.workers[process // simulation.gpus_per_worker]
        assert worker.breakdown.bytes_sent == real["bytes_sent"]


def test_top_k_that_keeps_everything_equals_no_compression():
    exactly = (*TASK, "problem.dtype=float64", "launcher=simulated", "launcher.threads=1", "cluster=laptop")
    whole = simulated(Simulation(configure(*exactly, "compression=top_k", "compression.kept=1"), CPU))
    assert relative(whole, simulated(Simulation(configure(*exactly), CPU))) <= 1e-12


def choco(r: Reference, c: float, way: Encoding, stream: Any) -> Tensor:
    X, Y, iterates = r.X, r.X, []
    W = r.mixing(0).T
    for k in range(STEPS):
        X = r.stepped(X, X, k)
        rows = (X - Y).T.contiguous()
        Q = [way.decode(way.encode(row[None], stream(k)), row[None], stream(k))[0] for row in rows]
        Y = Y + torch.stack(Q, 1)
        X = X + c * (Y @ W - Y)
        iterates.append(X)
    return torch.stack(iterates)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("name", ENCODINGS)
def test_choco_equals_its_formula(name):
    config = configure("algorithm=choco", "algorithm.consensus=0.4", f"compression={name}", *SETTINGS)
    simulation, reference = Simulation(config, CPU), Reference(config)
    worker = simulation.cluster.workers[0]
    expected = choco(reference, 0.4, ENCODINGS[name], lambda k: worker.random("compression", k + 1))
    assert relative(simulated(simulation, STEPS), expected.permute(2, 0, 1)) <= 1e-9


def test_compressed_streaming_diloco_with_one_fragment_and_no_delay_is_diloco():
    diloco = ("algorithm=diloco", "algorithm.period=2")
    streaming = ("algorithm=streaming_diloco", "algorithm.period=2", "algorithm.overlap=0", "algorithm.fragments=1")
    for name in ("int4", "top_k"):
        typed = (*TASK, "launcher=simulated", "launcher.threads=1", "cluster=laptop", f"compression={name}")
        one, other = (Simulation(configure(*typed, *method), CPU) for method in (diloco, streaming))
        assert torch.equal(simulated(one), simulated(other))
        assert one.cluster.workers[0].breakdown.bytes_sent == other.cluster.workers[0].breakdown.bytes_sent


@pytest.mark.parametrize(
    ("method", "shares"),
    [
        ("streaming_diloco algorithm.period=2 algorithm.overlap=0 algorithm.fragments=2", (0.25, 0.75)),
        ("hier_sasgd algorithm.T=4 algorithm.T_local=2 algorithm.S=2", (1, 1)),
    ],
)
def test_each_vector_has_its_own_residual(method, shares):
    typed = (*TASK, "nodes=4", "launcher=simulated", "cluster=laptop", f"algorithm={method}".split()[0])
    simulation = Simulation(configure(*typed, *method.split()[1:], "compression=top_k"), CPU)
    simulated(simulation)
    [worker, *_] = simulation.cluster.workers
    assert len(worker.error_feedback) == 2
    for memory in worker.error_feedback.values():
        assert {*memory} == {"vectors", "means"}


FRAGMENTS = "streaming_diloco algorithm.period=4 algorithm.fragments=4 compression=int4"


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    "name", ["allreduce", *(f"allreduce compression={each}" for each in ("int8", "random_k")), FRAGMENTS]
)
def test_timing_only_runs_send_as_many_bytes_as_training_runs(name):
    typed = (
        *f"algorithm={name}".split(),
        "launcher=simulated",
        "cluster=10gbe",
        "gpus_per_node=1",
        "model.hidden=[2000]",
    )
    trained = Simulation(configure(*TASK, *typed), CPU)
    simulated(trained)
    a_model = f"cost.message_bytes={trained.cluster.own_bytes}"
    steps = ("problem=none", "problem.train_samples=120", "batch_size=8", "epochs=1", a_model)
    timed = Simulation(configure(*typed, *steps, "nodes=3"), CPU)
    timed.run(lambda worker, x: None)
    of_training, of_time = (each.cluster.workers[0] for each in (trained, timed))
    assert of_time.step == of_training.step
    assert of_time.breakdown.bytes_sent == pytest.approx(of_training.breakdown.bytes_sent, rel=0.01)


LOSSY = "launcher=simulated cluster.inter.loss=0.1"


@pytest.mark.parametrize(
    ("typed", "key", "value", "facts"),
    [
        ("sgp compression=int8", "compression", "int8", ["sgp", "parameters"]),
        ("slowmo_sgp compression=int8", "compression", "int8", ["slowmo_sgp", "parameters"]),
        ("noloco compression=int8", "compression", "int8", ["noloco", "parameters"]),
        ("diloco compression=power_sgd", "compression", "power_sgd", ["diloco", "parameter changes"]),
        ("choco compression=power_sgd", "compression", "power_sgd", ["choco", "differences"]),
        ("streaming_diloco compression=sign", "compression", "sign", ["streaming_diloco", "bfloat16, int8"]),
        (
            "streaming_diloco compression=int4 compression.feedback=true",
            "compression.feedback",
            True,
            ["streaming_diloco"],
        ),
        ("async_sgd compression=int8", "compression", "int8", ["async_sgd", "asynchronous"]),
        ("streaming_diloco compression=bfloat16", "compression", "bfloat16", ["fewer than 4 workers"]),
        ("allreduce compression=top_k compression.kept=0", "compression.kept", 0, []),
        (
            "allreduce compression=power_sgd launcher=simulated problem=none",
            "compression",
            "power_sgd",
            ["problem=none"],
        ),
        (
            "allreduce compression=int8 launcher=simulated failures.plan=[{worker:1,dies_at_s:5}]",
            "failures.plan",
            ...,
            ["compression=int8"],
        ),
        (f"allreduce compression=sign {LOSSY}", "cluster.inter.loss", ..., ["compression=sign"]),
        (f"decoupled_momentum {LOSSY}", "cluster.inter.loss", ..., ["decoupled_momentum"]),
        (f"gradient_tracking {LOSSY}", "cluster.inter.loss", ..., ["gradient_tracking"]),
        ("choco compression.feedback=false", "compression.feedback", ..., ["choco"]),
        ("choco topology=one_peer_exponential", "topology", "one_peer_exponential", ["choco", "neighbours"]),
    ],
)
def test_unsupported_combinations_are_refused(typed, key, value, facts):
    with refused(key, value, mentions=facts):
        configure(*f"algorithm={typed}".split(), "nodes=4", "device=cpu")


@pytest.mark.parametrize("sends", ["changes", {"change"}])
def test_a_wrong_sends_attribute_is_refused_with_the_valid_values(sends, monkeypatch):
    monkeypatch.setattr("distsgd.algorithms.allreduce.AllReduce.sends", sends)
    with refused("compression", "int8", mentions=["allreduce.sends=", "gradients, changes, early"]):
        configure("compression=int8", "nodes=4", "device=cpu")


def test_a_compressed_mean_without_the_since_argument_is_refused(monkeypatch):
    monkeypatch.setattr("distsgd.algorithms.hier_avg.HierAVG.sends", {"changes"})
    monkeypatch.setattr("distsgd.algorithms.hier_avg.HierAVG.__module__", "mine")
    config = configure(*TASK, "algorithm=hier_avg", "launcher=simulated", "cluster=laptop", "compression=int8")
    with pytest.raises(RunFailedError, match="since="):
        simulated(Simulation(config, CPU))


def test_random_compression_without_error_feedback_is_unbiased():
    xs, way = [torch.arange(12.0), torch.ones(12)], RandomK(0.25, feedback=False)
    [mean, _] = means(way, xs, [{}, {}])
    there = mean != 0
    assert there.sum() == 3
    assert torch.equal(mean[there], 4 * (xs[0] + xs[1])[there] / 2)


def test_a_placeholder_vector_is_compressed_by_the_same_ratio():
    [worker] = Simulation(configure("nodes=1", "launcher=simulated", "compression=int4"), CPU).cluster.workers
    [part] = worker.compressed(STAND_IN)
    assert part.share == pytest.approx(ENCODINGS["int4"].share, abs=1e-3)
