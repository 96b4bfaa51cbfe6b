"""A graph may be any of Python's usual objects, for a user's function and for `DistributedOptimizer`."""

import networkx as nx
import numpy as np
import pandas as pd
import pytest
import scipy.sparse
import torch
from refusals import refused

from distsgd.algorithms import topologies
from distsgd.algorithms.topology import Mixing, Topology, matrix
from distsgd.core.graphs.objects import as_topology
from distsgd.own_loop.method import make_method

TREE = topologies.tree(5)
W = matrix(TREE.at(0))
EDGES = [(0, 1), (0, 2), (1, 3), (1, 4)]
FORMS = {
    "torch": W,
    "float32": W.float(),
    "with a gradient": W.clone().requires_grad_(),
    "sparse tensor": W.to_sparse(),
    "numpy": W.numpy(),
    "scipy": scipy.sparse.csr_array(W.numpy()),
    "pandas": pd.DataFrame(W.numpy()),
    "lists": W.float().tolist(),
    "rows": [*W],
    "scalars": [[*row] for row in W],
    "a list of one": [W.numpy()],
    "a stack of one": W[None],
    "adjacency": W > 0,
    "networkx": nx.Graph(EDGES[::-1]),
    "with counts": nx.Graph([(i, j, {"weight": 3 + j}) for i, j in EDGES]),
    "with shares": nx.from_numpy_array(W.numpy()),
    "edges": EDGES,
    "edge_index": torch.tensor(EDGES).T,
    "neighbours": nx.to_dict_of_lists(nx.Graph(EDGES)),
    "mixing": TREE.at(0),
}


def method(topology, name="dpsgd", workers=5):
    return make_method(name, {}, topology, None, workers, None)


@pytest.mark.parametrize("form", FORMS)
def test_every_form_gives_the_same_matrix(form):
    for graph in (as_topology(FORMS[form], form), method(FORMS[form]).graph, method(lambda n: FORMS[form]).graph):
        [slot] = graph.slots
        torch.testing.assert_close(matrix(slot), W, rtol=0, atol=1e-7)
        torch.testing.assert_close(matrix(slot).sum(0), W.sum(0), rtol=0, atol=1e-12)


def test_a_matrix_mixes_as_w_times_x_and_an_edge_points_to_the_receiver():
    expected = topologies.ring(4, directed=True).slots
    assert as_topology((np.eye(4) + np.roll(np.eye(4), 1, 0)) / 2, "W").slots == expected
    assert as_topology(cycle := nx.cycle_graph(4, nx.DiGraph), "graph").slots == expected
    assert as_topology(nx.to_numpy_array(cycle), "A").slots == expected


def test_graphs_in_a_list_need_to_be_connected_only_together():
    pairs = [nx.Graph([(0, 1), (2, 3)]), nx.Graph([(1, 2), (3, 0)])]
    assert {*map(repr, as_topology(pairs, "pairs").slots)} == {*map(repr, topologies.bipartite_exponential(4).slots)}
    with refused("topology", "pairs", mentions="disconnected"):
        as_topology(pairs[:1], "pairs")


@pytest.mark.parametrize(
    ("graph", "facts"),
    [
        (W * 0.999, "0.999"),
        (W[:4], "4 rows and 5 columns"),
        (W[0], "shape"),
        (nx.path_graph(6), "has 6 workers, but 5"),
        (nx.Graph(), "no nodes"),
        (W / 2 + torch.eye(5)[0][:, None] / 2, "row 0 sums to 3"),
        ([], "no graph"),
        (3, "no graph"),
    ],
)
def test_a_wrong_graph_is_refused(graph, facts):
    with refused("topology", mentions=facts):
        method(graph)


def test_a_disconnected_topology_only_warns_as_releases_ran_it():
    with pytest.warns(UserWarning, match="disconnected"):
        method(Topology("pairs", [Mixing.uniform([[1], [0], [3], [2]])]), workers=4)


def test_workers_and_checkpoints_compare_the_content_of_a_graph(tmp_path):
    np.save(tmp_path / "W.npy", W.numpy())
    same = [W, nx.Graph(EDGES), tmp_path / "W.npy", {"name": str(tmp_path / "W.npy"), "weights": "metropolis"}]
    assert len({method(graph).description for graph in same}) == 1
    assert method(nx.path_graph(5)).description != method(W).description
