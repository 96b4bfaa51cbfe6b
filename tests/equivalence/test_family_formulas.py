"""Gossip methods, and methods with overlapping or growing blocks, match their formulas. See test_formulas."""

import itertools
import math
from collections.abc import Callable
from random import Random

import pytest
import torch
from harness import relative, simulated
from hypothesis import given
from hypothesis import strategies as st
from references import Reference
from test_formulas import ADAMW, FAST, HALF, PLAIN, STEPS, begun, in_groups, nesterov
from torch import Tensor

from distsgd.algorithms.compression.encoding import Nothing
from distsgd.algorithms.compression.quantization import Quantized
from distsgd.algorithms.compression.sparsification import random_places
from distsgd.algorithms.fragments import cut
from distsgd.algorithms.worker import Layer

pytestmark = pytest.mark.usefixtures("one_thread")

LR = 0.05
INT4 = Quantized(4)


def gossip_pga(r: Reference, H: int) -> Tensor:
    X, iterates = r.X, []
    for k in range(STEPS):
        X = r.stepped(X, X, k)
        X = X @ r.mixing(k).T if (k + 1) % H else in_groups(X, r.n)
        iterates.append(X)
    return torch.stack(iterates)


def gradient_tracking(r: Reference) -> Tensor:
    X, Y, before, iterates = r.X, torch.zeros_like(r.X), torch.zeros_like(r.X), []
    for k in range(STEPS):
        G, W = r.gradients(X, k), r.mixing(k).T
        Y = Y + G - before
        assert torch.allclose(Y.mean(1), G.mean(1))  # Y tracks the mean gradient
        X, Y, before = r.descended(X, Y) @ W, Y @ W, G
        iterates.append(X)
    return torch.stack(iterates)


def quasi_global(r: Reference, beta: float) -> Tensor:
    X, M, iterates = r.X, torch.zeros_like(r.X), []
    for k in range(STEPS):
        G = r.clipped(r.gradients(X, k)) + r.decay * X
        after = (X - LR * (beta * M + G)) @ r.mixing(k).T
        M = beta * M + (1 - beta) * (X - after) / LR
        X = after
        iterates.append(X)
    return torch.stack(iterates)


def local_sgd(r: Reference, H: int) -> Tensor:
    X, iterates = r.X, []
    for k in range(STEPS):
        X = r.stepped(X, X, k)
        if (k + 1) % H == 0:
            X = in_groups(X, r.n)
        iterates.append(X)
    return torch.stack(iterates)


def eager_diloco(r: Reference, H: int, eager: bool) -> Tensor:
    """Each worker has a theta of its own, and a momentum; at the end all average."""
    assert STEPS % H == 0
    X, iterates = r.X, []
    thetas = [torch.nn.Parameter(X[:, j].clone()) for j in range(r.n)]
    outer = [nesterov(theta) for theta in thetas]
    before = torch.zeros_like(X)

    def stepped(G: Tensor) -> Tensor:
        for j, theta in enumerate(thetas):
            theta.grad = G[:, j].clone()
            outer[j].step()
        return torch.stack([theta.detach().clone() for theta in thetas], 1)

    for k in range(STEPS):
        X = r.stepped(X, X, k)
        if (k + 1) % H == 0:
            D = torch.stack([theta.detach() for theta in thetas], 1) - X
            late = before.mean(1, keepdim=True).repeat(1, r.n)
            X, before = stepped(late + (D - before) / r.n if eager else late), D
        iterates.append(X)
    last = before.mean(1, keepdim=True) - (before / r.n if eager else 0)  # the blocks end with the run
    return torch.stack([*iterates, in_groups(X - 0.7 * last, r.n)])


def async_local_sgd(r: Reference, H: int, c: float) -> Tensor:
    """Nothing is late: pushes arrive in the order of the ranks. The momentum's sum is written out."""
    X, theta, iterates, n = r.X, r.X[:, 0], [], r.n
    begun, m = X, torch.zeros_like(theta)
    for k in range(STEPS):
        X = r.stepped(X, X, k)
        if (k + 1) % H == 0:
            D, fetched = begun - X, []
            for j in range(n):
                if j == n - 1:
                    m = 0.9 * m + D.mean(1)
                theta = theta - 0.7 * (D[:, j] / n + (1 - c * n + c if j == n - 1 else c) * 0.9 * m)
                fetched.append(theta)
            X = begun = torch.stack(fetched, 1)
        iterates.append(X)
    return torch.stack(iterates)


def async_lsgd(r: Reference, tau: int, pull: float, pull_all: float, S: int) -> Tensor:
    """All workers are equally fast, and choose leaders by the previous round's losses."""
    X, told, iterates = r.X, [], []
    for k in range(STEPS):
        X = r.stepped(X, X, k)
        if (k + 1) % tau == 0:
            after = X.clone()
            for i in range(r.n):
                for group, strength in ((range(i // S * S, i // S * S + S), pull), (range(r.n), pull_all)):
                    lead = min(group, key=told.__getitem__) if told else i
                    after[:, i] -= strength * (X[:, i] - X[:, lead])
            X, told = after, r.losses
        iterates.append(X)
    return torch.stack(iterates)


CASES: dict[str, tuple[str, tuple[str, ...], Callable[[Reference], Tensor]]] = {
    "gossip_pga": ("gossip_pga period=4", (), lambda r: gossip_pga(r, 4)),
    "gossip_pga on a ring": ("gossip_pga period=3", ("topology=ring",), lambda r: gossip_pga(r, 3)),
    "gradient_tracking": ("gradient_tracking", (), gradient_tracking),
    "gradient_tracking on a ring": ("gradient_tracking", ("topology=ring", *PLAIN), gradient_tracking),
    "qg_dsgdm": ("qg_dsgdm beta=0.8", ("optimizer=plain_sgd",), lambda r: quasi_global(r, 0.8)),
    "eager_diloco": (
        "eager_diloco period=3 outer_lr=0.7 outer_momentum=0.9 eager=true",
        ADAMW,
        lambda r: eager_diloco(r, 3, True),
    ),
    "eager_diloco, delayed": (
        "eager_diloco period=5 outer_lr=0.7 outer_momentum=0.9 eager=false",
        ADAMW,
        lambda r: eager_diloco(r, 5, False),
    ),
    "async_local_sgd": (
        "async_local_sgd period=3 outer_momentum=0.9 budget=equal",
        (*FAST, *ADAMW),
        lambda r: async_local_sgd(r, 3, 0),
    ),
    "async_local_sgd, early": (
        "async_local_sgd period=5 early=0.2 outer_momentum=0.9 budget=equal",
        (*FAST, *ADAMW),
        lambda r: async_local_sgd(r, 5, 0.2),
    ),
    "async_lsgd": (
        "async_lsgd tau=11 local_pull=0.2 global_pull=0.1 S=2 budget=equal",
        FAST,
        lambda r: async_lsgd(r, 11, 0.2, 0.1, 2),
    ),
    "qsr": ("qsr period=4 growth=0.13 momentum=keep", (), lambda r: local_sgd(r, 6)),  # (0.13 / 0.05)^2 = 6.76
}


@pytest.mark.slow_after_first
@pytest.mark.parametrize("case", CASES)
def test_method_equals_its_formula(case):
    method, overrides, formula = CASES[case]
    simulation, reference = begun(method, *overrides)
    expected = formula(reference).permute(2, 0, 1)
    assert relative(simulated(simulation, expected.shape[1]), expected) <= 1e-9


def test_blocks_of_qsr_grow_as_the_learning_rate_falls():
    simulation, _ = begun("qsr period=2 growth=0.1 momentum=keep", "schedule=cosine")  # which rises for an epoch
    first, rates = simulation.cluster.workers[0], [simulation.cluster.workers[0].lr]
    iterates = [[] for _ in simulation.cluster.workers]

    def note(worker, x):
        iterates[worker.rank].append(x)
        if worker is first:
            rates.append(worker.lr)

    simulation.run(note)
    simulation.close()
    lengths, ends = [], [0]
    while ends[-1] < STEPS:
        lr, after = rates[ends[-1] :][:2]
        lengths.append(2 if after > lr else max(2, int((0.1 / lr) ** 2)))
        ends.append(ends[-1] + lengths[-1])
    assert lengths[: HALF // 2] == [2] * (HALF // 2)
    assert lengths[-1] > lengths[HALF // 2 + 1] > 2
    alike = [k for k, xs in enumerate(zip(*iterates, strict=True), 1) if all(torch.equal(x, xs[0]) for x in xs)]
    assert [k for k in alike if k < STEPS] == [end for end in ends[1:] if end < STEPS]


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("fragments", "overlap", "keep", "way"),
    [(1, 0, 0.5, Nothing()), (2, 0, 0.5, Nothing()), (2, 3, 0.5, Nothing()), (3, 5, 0.0, Nothing()), (2, 3, 0.5, INT4)],
)
def test_streaming_diloco_equals_its_formula(fragments, overlap, keep, way):
    H, more = 6, ("model.hidden=[5,4]", *(("compression=int4",) if way is INT4 else ()))
    simulation, r = begun(
        f"streaming_diloco period={H} fragments={fragments} overlap={overlap} keep={keep}", *ADAMW, *more
    )
    places = cut(simulation.cluster.workers[0].layers, fragments)
    rows = [torch.cat([torch.arange(*place) for place in each]) for each in places]
    assert torch.equal(torch.cat(rows).sort().values, torch.arange(len(r.X)))
    thetas = [torch.nn.Parameter(r.X[each, 0].clone()) for each in rows]
    outer = [nesterov(theta) for theta in thetas]
    X, sent, iterates = r.X.clone(), {}, []
    for k in range(1, STEPS + 1):
        X = r.stepped(X, X, k - 1)
        for p, (each, theta) in enumerate(zip(rows, thetas, strict=True)):
            due = H * (p + 1) // fragments
            if k % H == due % H:
                changes = theta.detach() - X[each].T
                sent[p] = theta.detach() - way.decode(way.encode(changes, Random(0)), changes, Random(0)).mean(0)
            if p in sent and (k - due) % H == overlap:
                theta.grad = theta.detach() - sent.pop(p)
                outer[p].step()
                a = keep if overlap else 0.0
                X[each] = a * X[each] + (1 - a) * theta.detach()[:, None]
        iterates.append(X.clone())
    assert relative(simulated(simulation, STEPS), torch.stack(iterates).permute(2, 0, 1)) <= 1e-9


@given(st.lists(st.sampled_from(["wte", "h.0.a", "h.0.b.c", "h.1.a", "norm", "head.0", "1"]), min_size=1, max_size=9))
def test_each_parameter_is_in_exactly_one_fragment(modules):
    """This holds for any nesting and order of layers."""
    names = [f"body.{module}.weight" for module in modules]
    layers = [Layer(name, (5,), slice(5 * i, 5 * i + 5)) for i, name in enumerate(names)]
    for fragments in (1, 2, 3):
        places = [range(*place) for each in cut(layers, fragments) for place in each]
        assert sorted(place for each in places for place in each) == [*range(5 * len(layers))]


def test_sparta_equals_its_formula():
    simulation, r = begun("sparta share=0.2")
    worker, X, iterates = simulation.cluster.workers[0], r.X, []
    for k in range(STEPS):
        X = r.stepped(X, X, k).clone()
        places = random_places(len(X), math.ceil(0.2 * len(X)), worker.random("places", k))
        assert len(places) == len(places.unique()) == math.ceil(0.2 * len(X))
        X[places] = X[places].mean(1, keepdim=True)
        iterates.append(X)
    assert relative(simulated(simulation, STEPS), torch.stack(iterates).permute(2, 0, 1)) <= 1e-9


def fast_part(m: Tensor, kept: int) -> dict[tuple[int, int], tuple[Tensor, Tensor]]:
    """Return the largest DCT coefficients of a chunk, each with its basis matrix."""
    a, b = m.shape
    rows, columns = (torch.arange(length, dtype=torch.float64) + 0.5 for length in (a, b))
    waves = {}
    for i, j in itertools.product(range(a), range(b)):
        wave = torch.outer(torch.cos(torch.pi * i * rows / a), torch.cos(torch.pi * j * columns / b))
        wave = wave / wave.norm()
        waves[i, j] = (m * wave).sum(), wave
    return dict(sorted(waves.items(), key=lambda each: -abs(float(each[1][0])))[:kept])


@pytest.mark.slow
def test_decoupled_momentum_equals_its_formula():
    """On layers (6, 64), (6,), (10, 6) and (10,), in chunks of sides 3 and 4, 3, 2 and 3, and 2."""
    simulation, r = begun(
        "decoupled_momentum beta=0.8 kept=2 chunk=4",
        "model.hidden=[6]",
        "optimizer=signed_sgd",
        "optimizer.clip_norm=null",
    )
    X, M, iterates = r.X, torch.zeros_like(r.X), []
    for k in range(STEPS // 3):
        M = 0.8 * M + r.gradients(X, k)
        left, mean = M.clone(), torch.zeros(len(M), dtype=torch.float64)
        for layer in simulation.cluster.workers[0].layers:
            n, m = layer.shape if len(layer.shape) == 2 else (1, *layer.shape)
            a, b = (max(side for side in (1, 2, 3, 4) if length % side == 0) for length in (n, m))
            for top, side in itertools.product(range(0, n, a), range(0, m, b)):
                chunk = slice(top, top + a), slice(side, side + b)
                sent = [fast_part(M[layer.place, j].view(n, m)[chunk], 2) for j in range(r.n)]
                for j, waves in enumerate(sent):
                    left[layer.place, j].view(n, m)[chunk].sub_(
                        torch.stack([size * wave for size, wave in waves.values()]).sum(0)
                    )
                for wave in {wave for waves in sent for wave in waves}:
                    sizes = [waves[wave] for waves in sent if wave in waves]
                    mean[layer.place].view(n, m)[chunk].add_(
                        torch.stack([size for size, _ in sizes]).mean() * sizes[0][1]
                    )
        M = left
        X = r.descended(X, mean.sign()[:, None].repeat(1, r.n))
        iterates.append(X)
    assert relative(simulated(simulation, STEPS // 3), torch.stack(iterates).permute(2, 0, 1)) <= 1e-9
