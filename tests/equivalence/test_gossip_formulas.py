"""D², RelaySGD, and gossip with a period or several rounds match matrix forms that share no code with them."""

import networkx as nx
import pytest
import torch
from harness import relative, simulated
from references import Reference
from test_formulas import PLAIN, STEPS, begun
from torch import Tensor

from distsgd.algorithms.topology import Topology

pytestmark = pytest.mark.usefixtures("one_thread")

LR = 0.05
BARE = (*PLAIN, "optimizer.weight_decay=0", "optimizer.clip_norm=null")
SEVEN = ("nodes=7", f"dataset.train_samples={STEPS // 2 * 7 * 8}")


def d2(r: Reference, W: Tensor) -> Tensor:
    """The recursion over two steps, as in Algorithm 1 of Tang et al."""
    X, X_before, G_before, iterates = r.X, r.X, torch.zeros_like(r.X), []
    for k in range(STEPS):
        G = r.gradients(X, k)
        X, X_before, G_before = (2 * X - X_before - LR * (G - G_before)) @ W, X, G
        iterates.append(X)
    return torch.stack(iterates)


def delayed_means(r: Reference, tree: nx.Graph) -> Tensor:
    """RelaySGD without messages: a model that is d links away counts as it was d - 1 steps ago, or as x0."""
    distances = dict(nx.all_pairs_shortest_path_length(tree))
    X, history, iterates = r.X, [r.X] * r.n, []
    for k in range(STEPS):
        history.append(r.stepped(X, X, k))
        seen = [[history[-max(d, 1)][:, j] for j, d in distances[i].items()] for i in range(r.n)]
        X = torch.stack([torch.stack(models).mean(0) for models in seen], 1)
        iterates.append(X)
    return torch.stack(iterates)


def periodic(r: Reference, H: int, is_mixed_first: bool) -> Tensor:
    X, iterates = r.X, []
    for k in range(STEPS):
        W = r.mixing(k // H).T if (k + 1) % H == 0 else torch.eye(r.n, dtype=X.dtype)
        stepped = r.stepped(X, X, k)
        X = X @ W + stepped - X if is_mixed_first else stepped @ W
        iterates.append(X)
    return torch.stack(iterates)


def rolled(r: Reference, rounds: int) -> Tensor:
    """SGP on the exponential graph of 7 workers, whose hops are 1, 2 and 4."""
    X, iterates = r.X, []
    for k in range(STEPS):
        X = r.stepped(X, X, k)
        for count in range(k * rounds, (k + 1) * rounds):
            X = (X + X.roll(2 ** (count % 3), 1)) / 2
        iterates.append(X)
    return torch.stack(iterates)


def pushed(r: Reference, rounds: int) -> Tensor:
    X, w, iterates = r.X, torch.ones(r.n, dtype=torch.float64), []
    for k in range(STEPS):
        X = r.stepped(X, X / w, k)
        for count in range(k * rounds, (k + 1) * rounds):
            X, w = X @ r.mixing(count).T, r.mixing(count) @ w
        iterates.append(X / w)
    return torch.stack(iterates)


BINARY = nx.Graph([(i, i // 2) for i in range(1, 7)])
CUT_RING = nx.path_graph([3, 2, 1, 0, 6, 5, 4])
CASES = {
    "d2": ("d2", BARE, lambda r: d2(r, r.mixing(0))),
    "d2, lazy": ("d2 lazy=true", (*BARE, "topology=tree"), lambda r: d2(r, (r.mixing(0) + torch.eye(r.n)) / 2)),
    "relaysgd": ("relaysgd", (*SEVEN, *BARE, "topology.root_children=1"), lambda r: delayed_means(r, BINARY)),
    "relaysgd, chain": ("relaysgd", (*SEVEN, "topology=chain"), lambda r: delayed_means(r, nx.path_graph(7))),
    "relaysgd, ring": ("relaysgd", (*SEVEN, "topology=ring"), lambda r: delayed_means(r, CUT_RING)),
    "dpsgd": ("dpsgd period=3", (), lambda r: periodic(r, 3, True)),
    "dpsgd, after the step": ("dpsgd period=2 order=adapt_then_combine", (), lambda r: periodic(r, 2, False)),
    "sgp": ("sgp rounds=2", (*SEVEN, *BARE), lambda r: rolled(r, 2)),
    "sgp, random peers": ("sgp rounds=3", ("topology=random_peer",), lambda r: pushed(r, 3)),
}


@pytest.mark.slow_after_first
@pytest.mark.parametrize("case", CASES)
def test_method_equals_its_formula(case):
    method, overrides, formula = CASES[case]
    simulation, reference = begun(method, *overrides)
    assert isinstance(reference.graph, Topology)
    assert relative(simulated(simulation, STEPS), formula(reference).permute(2, 0, 1)) <= 1e-11
