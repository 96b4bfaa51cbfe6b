"""A graph gives the same matrices in every form in which people save it, and a wrong file is explained."""

import gzip
import json
import pickle

import networkx as nx
import numpy as np
import pandas as pd
import pytest
import scipy.io
import scipy.sparse
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from refusals import refused

from distsgd.algorithms import topologies
from distsgd.algorithms.topology import matrix
from distsgd.core.conf.graphs import make_topology
from distsgd.core.graphs.naming import FROM_FILE


def read(path, tell=None, **options):
    return make_topology({"_target_": FROM_FILE, "path": str(path), **options}, 0, tell=tell)


def adjacency(graph):
    return nx.to_numpy_array(graph, nodelist=sorted(graph), weight=None)


def metropolis(graph):
    A = adjacency(graph)
    W = A / (1 + np.maximum.outer(A.sum(0), A.sum(0)))
    return W + np.diag(1 - W.sum(0))


def weighted(graph):
    return nx.from_numpy_array(metropolis(graph))


def lines(graph, form, first=0, head=""):
    return head + "".join(form.format(i + first, j + first) for i, j in graph.edges)


def both_ways(graph):
    return graph.to_directed()


def named(graph):
    names = [f"site {chr(97 + i)}" for i in range(len(graph))]
    return pd.DataFrame(metropolis(graph), names, names)


TEXTS = {
    "edges": lambda g: lines(g, "{} {}\n"),
    "from 1": lambda g: lines(g, "{}\t{}\r\n", 1, "# a comment\n% another\n\n"),
    "csv": lambda g: lines(g, "{},{}\n", head="\ufeffsource,target\n"),
    "semicolons": lambda g: lines(g, '"{}";"{}";\n', head="My graph\nfrom;to;\n"),
    "more columns": lambda g: lines(g, "Undirected,{1},{0},1.0\n", head="Type,Target,Source,Weight\n"),
    "weight first": lambda g: nx.to_pandas_edgelist(weighted(g)).iloc[:, ::-1].to_csv(index=False),
    "below a title": lambda g: "My graph\n\n" + named(g).to_csv(),
    "unknown header": lambda g: lines(g, "{}, {}  # a link\n", head="u, v\n"),
    "dashes": lambda g: lines(g, "{} -- {}\n"),
    "pairs": lambda g: lines(g, "({}, {})\n"),
    "decentralizepy": lambda g: lines(both_ways(g), "{} {}\n", head=f"{len(g)}\n"),
    "neighbours": lambda g: "".join(f"{i}: {' '.join(map(str, g[i]))}\n" for i in g),
    "literal": lambda g: str([*g.edges]),
    "json edges": lambda g: json.dumps({"name": "mine", "edges": [*g.edges]}),
    "json matrix": lambda g: json.dumps(metropolis(g).tolist()),
    "json, 4 digits": lambda g: json.dumps(metropolis(g).round(4).tolist()),
    "own name for weights": lambda g: nx.to_pandas_edgelist(weighted(g)).to_csv(header=["src", "dst", "edge_weight"]),
    "json with a key": lambda g: json.dumps({"n": len(g), "W": metropolis(g).tolist()}),
    "node_link": lambda g: json.dumps(nx.node_link_data(weighted(g))),
    "adjacency_data": lambda g: json.dumps(nx.adjacency_data(g)),
    "dict of lists": lambda g: json.dumps(nx.to_dict_of_lists(g)),
    "dict of dicts": lambda g: json.dumps(nx.to_dict_of_dicts(weighted(g))),
    "pandas": lambda g: pd.DataFrame(adjacency(g).astype(int)).to_csv(),
    "pandas, no index": lambda g: pd.DataFrame(metropolis(g)).to_csv(index=False),
    "pandas, names": lambda g: named(g).to_csv(),
    "pandas, other order": lambda g: named(g).iloc[:, ::-1].to_csv(sep="\t"),
    "corner below a title": lambda g: "My graph,,\n,,\n" + named(g).rename_axis("site").to_csv(),
    "names like a header": lambda g: "".join(f"node{i} node{j}\n" for i, j in sorted(g.edges, key=max)),
    "pandas, no header": lambda g: named(g).to_csv(header=False),
    "decimal commas": lambda g: named(g).to_csv(sep=";", decimal=","),
    "blank zeros": lambda g: named(g).replace(0, np.nan).to_csv(),
    "pandas edges": lambda g: nx.to_pandas_edgelist(weighted(g)).to_csv(),
    "pandas edges without names": lambda g: pd.DataFrame([*both_ways(g).edges]).to_csv(),
    "R": lambda g: '"from" "to"\n' + "".join(f'"{row}" {i} {j}\n' for row, (i, j) in enumerate(g.edges, 1)),
    "neighbours with commas": lambda g: "".join(f"{i}: {','.join(map(str, g[i]))}\n" for i in g),
    "one dash": lambda g: lines(g, "{} - {}\n"),
    "gml, parallel links": lambda g: "\n".join(nx.generate_gml(nx.MultiGraph([*g.edges] * 2))).replace(
        "multigraph 1", ""
    ),
    "true and false": lambda g: pd.DataFrame(adjacency(g) > 0).to_csv(index=False, header=False),
}
WRITERS = {
    "savetxt": lambda g, file: np.savetxt(file, metropolis(g), header="weights"),
    "savetxt, 4 digits": lambda g, file: np.savetxt(file, metropolis(g), "%.4f", ","),
    "savetxt, edges": lambda g, file: np.savetxt(file, [*g.edges]),
    "self-loops": lambda g, file: np.savetxt(file, adjacency(g) + np.eye(len(g)), "%d"),
    "utf-16": lambda g, file: file.write(lines(g, "{} {}\r\n").encode("utf-16")),
    "gzip": lambda g, file: file.write(gzip.compress(lines(g, "{} {}\n").encode())),
    "npy": lambda g, file: np.save(file, metropolis(g).astype(np.float32)),
    "npy, edges": lambda g, file: np.save(file, [*g.edges]),
    "npz": lambda g, file: np.savez(file, W=metropolis(g), n=len(g)),
    "scipy": lambda g, file: scipy.sparse.save_npz(file, scipy.sparse.csr_array(metropolis(g))),
    "matrix market": lambda g, file: scipy.io.mmwrite(file, scipy.sparse.coo_array(metropolis(g))),
    "dense matrix market": lambda g, file: scipy.io.mmwrite(file, metropolis(g)),
    "scipy, diagonals": lambda g, file: scipy.sparse.save_npz(file, scipy.sparse.dia_array(metropolis(g))),
    "scipy, blocks": lambda g, file: scipy.sparse.save_npz(file, scipy.sparse.bsr_array(metropolis(g))),
    "torch": lambda g, file: torch.save(torch.tensor(metropolis(g)).float(), file),
    "torch, a list": lambda g, file: torch.save([torch.tensor(adjacency(g)).bool()], file),
    "edgelist": nx.write_edgelist,
    "edgelist, weights": lambda g, file: nx.write_edgelist(weighted(g), file),
    "weighted_edgelist": lambda g, file: nx.write_weighted_edgelist(weighted(g), file),
    "adjlist": nx.write_adjlist,
    "multiline adjlist": lambda g, file: nx.write_multiline_adjlist(weighted(g), file),
    "npy, 4 digits": lambda g, file: np.save(file, metropolis(g).round(4).astype(np.float32)),
    "float16, 3 digits": lambda g, file: np.save(file, metropolis(g).astype(np.float16)),
    "graphml": lambda g, file: nx.write_graphml(weighted(g), file),
    "gml": nx.write_gml,
    "gexf": nx.write_gexf,
    "pajek": nx.write_pajek,
}
GRAPHS = [
    *map(nx.path_graph, (2, 3, 4)),
    *map(nx.cycle_graph, (3, 4, 6)),
    *(nx.star_graph(3), nx.complete_graph(4), nx.lollipop_graph(4, 8)),
]


def write(form, graph, path):
    with path.open("wb") as file:
        file.write(TEXTS[form](graph).encode()) if form in TEXTS else WRITERS[form](graph, file)


def check(form, graph, path):
    write(form, graph, path)
    [slot] = read(path).slots
    np.testing.assert_allclose(matrix(slot), metropolis(graph), atol=1e-3 if "digits" in form else 1e-6)
    np.testing.assert_allclose(matrix(slot).sum(0), 1, atol=1e-12)
    assert slot.doubly_stochastic


@pytest.mark.parametrize("form", [*TEXTS, *WRITERS])
def test_every_form_gives_the_same_matrix(form, tmp_path):
    for graph in GRAPHS:
        check(form, graph, tmp_path / "graph")


@settings(max_examples=60, deadline=None)
@given(st.sampled_from([*TEXTS, *WRITERS]), st.integers(5, 12), st.integers(0, 99))
def test_so_does_a_random_graph(tmp_path_factory, form, n, seed):
    graph = nx.compose(nx.path_graph(n), nx.gnp_random_graph(n, 0.3, seed))
    check(form, graph, tmp_path_factory.getbasetemp() / "graph")


@pytest.mark.parametrize("save", [np.save, lambda file, Ws: np.savez(file, *Ws), None])
def test_several_matrices_take_turns(save, tmp_path):
    expected = topologies.one_peer_exponential(8)
    matrices = [matrix(slot).numpy() for slot in expected.slots]
    with (tmp_path / "graph").open("wb") as file:
        for W in matrices if save is None else ():
            np.savetxt(file, W, footer="\n")
        save and save(file, matrices)
    assert read(tmp_path / "graph").slots == expected.slots


def test_a_column_of_rounds_gives_graphs_that_take_turns(tmp_path):
    (tmp_path / "graph").write_text("round,source,target\n10,b,c\n9,a,b\n")
    assert [[*map(list, slot.outgoing)] for slot in read(tmp_path / "graph").slots] == [[[1], [0], []], [[], [2], [1]]]


def test_a_note_names_the_arrays_that_take_turns(tmp_path):
    np.savez(tmp_path / "graph.npz", W=metropolis(GRAPHS[1]), A=adjacency(GRAPHS[1]))
    notes = []
    read(tmp_path / "graph.npz", notes.append)
    assert "W, A, which take turns in this order; for one fixed graph, save only one" in notes[0]


def test_bfloat16_may_round_the_weights(tmp_path):
    torch.save(torch.tensor(metropolis(nx.cycle_graph(4))).bfloat16(), tmp_path / "graph")
    assert read(tmp_path / "graph").doubly_stochastic


CHAIN, RING, ONE_WAY = topologies.chain(3), topologies.ring(3), topologies.ring(3, directed=True)


@pytest.mark.parametrize(
    ("text", "options", "expected", "said"),
    [
        ("Zürich Bern\nBern Genf", {}, CHAIN, "from Zürich"),
        ("one,other\nNew York,Rome\nRome,San José", {}, CHAIN, "line 1 is taken for a header"),
        ("(0, 0) (0, 1) {}\n(0, 1) (0, 2) {}", {}, CHAIN, "from (0, 0)"),
        ("30 20\n10 20", {}, CHAIN, "10 to 30 become the workers 0 to 2"),
        ("0 1\n1 2\n2 0", {}, RING, "topology.directed=true"),
        ("0 1\n1 2\n2 0", {"directed": True}, ONE_WAY, "3 one-way links"),
        ("0 -> 1\n1 -> 2\n2 -> 0", {}, ONE_WAY, "uniform weights"),
        ("0 1 0\n0 0 1\n1 0 0", {}, ONE_WAY, "a link from worker i to j"),
        ("1/2 0 1/2\n1/2 1/2 0\n0 1/2 1/2", {}, ONE_WAY, "worker i gives to j"),
        ("0 1 1/3\n1 2 1/3", {}, CHAIN, "keeps what its edges leave"),
        ("0 1 7\n1 2 12", {}, CHAIN, "are not used"),
        ("0 1 0.9\n1 2 0.8", {"weights": "metropolis"}, CHAIN, "are not used"),
        ("0 1\n1 2", {"weights": "uniform"}, topologies.chain(3, "uniform"), "uniform weights"),
        ("node1 node2\nnode2 node3\nnode3 node1", {}, RING, "3 nodes and 3 links"),
        ("node1,node2\n0,1\n1,2", {}, CHAIN, "line 1 is taken for a header"),
        ("source,target,latency\n0,1,0.1\n1,2,0.2", {"weights": "metropolis"}, CHAIN, "column latency is ignored"),
        (",source,target,km\n0,0,1,7\n1,1,2,12", {}, CHAIN, "column km is ignored"),
        ("source,target,weight,latency\n0,1,1/3,0.1\n1,2,1/3,0.2", {}, CHAIN, "column latency is ignored"),
        (",Lyon,nice,PARIS\nParis,1,0,0\nLyon,0,1,1\nNice,1,0,0", {}, CHAIN, "2 links"),
        ("(1,11) (11,1)\n(11,1) (11,-1)", {}, CHAIN, "3 nodes"),
        ("n1 n10\nn10 n100", {}, CHAIN, "3 nodes"),
        ("[[1], [0, 2], [1]]", {}, CHAIN, "a list of neighbours"),
        ("4 1\n0 2\n1 3\n2 4\n3 0", {"form": "neighbours"}, topologies.ring(5), "a list of neighbours"),
        ("4 1 0\n0 2 1\n1 3 2\n2 4 3\n3 0 4", {"form": "neighbours"}, topologies.ring(5), "a list of neighbours"),
        ("1 2\n1 2 3\n2 3", {"form": "neighbours"}, CHAIN, "a list of neighbours"),
        ("% mine\n*Vertices 3\n1 a\n2 b\n3 c\n*Arcs\n1 2\n2 1\n*Edges\n2 3", {}, CHAIN, "2 links"),
        ("*Vertices 3\n*Edges\n*Arcs\n1 2\n2 3\n3 1", {}, ONE_WAY, "3 one-way links"),
        ("0.333 0.333 0.333\n" * 3, {}, None, "rounded weights"),
        ("src,dst,a,b\n0,1,1.1,2\n1,2,3,4", {}, CHAIN, "column a is ignored; its column b is ignored"),
        ("# round 0\n0 1\n# round 1\n1 2", {}, CHAIN, "merged into one fixed graph"),
        ("0 2 0\n0 1 1\n1 2 1\n1 0 1", {"form": "edges"}, CHAIN, "weight 0 are left out: 1, the first from 0 to 2"),
        ("0,1\n1,2", {}, CHAIN, "header that pandas writes"),
    ],
)
def test_a_note_says_how_a_file_was_understood(text, options, expected, said, tmp_path):
    (tmp_path / "graph").write_text(text, "utf-8")
    notes = []
    found = read(tmp_path / "graph", notes.append, **options)
    assert said in notes[0]
    if expected is not None:
        torch.testing.assert_close(matrix(found.at(0)), matrix(expected.at(0)))


@pytest.mark.parametrize(
    ("content", "facts"),
    [
        ("", "empty"),
        ("# nothing\n", "empty"),
        ("0 1\n2 3", ["disconnected", "workers 2, 3"]),
        ("5\n0 1\n1 2\n2 3", ["count 5", "4 nodes"]),
        ("2\n0 1\n1 2\n2 3", ["count 2", "4 nodes"]),
        ("0 -> 1\n1 -> 2", "disconnected"),
        ("0.3 0.3 0.3\n" * 3, ["column 0", "0.9"]),
        ("0.33 0.33 0.33\n" * 3, ["column 0", "0.99"]),
        ("0.5 0.5\n0.2 0.8", ["0.7", "transpose"]),
        ("0 0.5 0.5\n0.5 0 0.5\n0.5 0.5 0", ["weight 0", "(W + I) / 2"]),
        ("1 -1 0\n-1 2 -1\n0 -1 1", "negative"),
        ("0.5 nan\n0.5 0.5", "nan"),
        ("0.5 0.5 0\n0.5 0.5\n0 0 1", "line 2"),
        ("0.5 0.5\n0.5 O.5", ["line 2", "O.5"]),
        ("0.5 0.5 0 0\n0.5 0.5 0 0", "2 rows of 4"),
        ("0 1 1 0 0\n1 0 0 1 1\n1 0 0 0 0", "3 rows of 5"),
        ("0 1 0.6\n1 2 0.6", ["worker 1", "1.2", "topology.weights=metropolis"]),
        ("0 1 0.2\n1 0 0.3\n1 2 0.1", "topology.directed=true"),
        ("0 1\n1\n1 2", "line 2"),
        ("0 1 0.2\n1 2", ["no weight", "line 2"]),
        ("from,to\n", "empty"),
        ("from,to\n0,1\n1,NaN", "node NaN"),
        ("from,to\n0,1\n1,Nan", "node Nan"),
        ("a b\nb NaN", "node NaN"),
        ("a b\nb inf", "node inf"),
        (",a,b\na,0,1\nb,#REF!,0", ["line 3", "#REF!"]),
        (",a,b,c\na,0,1,0\nb,1,0,1\nc,0,1,0\nd,0,1,1", "4 rows of 3"),
        ('{"nodes": [0, 1], "edges": [[0, 1], [1, null]]}', "not among its nodes"),
        ("New York Rome\nNew York Oslo", "quotes"),
        ("3 2\n0 1\n1 2", ["line 1", "topology.form=edges"]),
        ("0 1 2\n1 2 3\n2 3 1\n3 0 2", ["topology.form=edges", "topology.form=neighbours"]),
        ("5 2 1\n1 3 2\n2 4 3\n3 5 4\n4 1 5", ["topology.form=edges", "topology.form=neighbours"]),
        ("3 3\n0 1\n1 2\n2 0", ["line 1", "topology.form=edges"]),
        ("0 2 0\n0 1 1\n1 2 1\n1 0 1", ["third column", "topology.form=edges"]),
        ("link,a,b\n0,0,1\n1,0,4\n2,1,2\n3,2,3\n4,3,4", ["third column", "topology.form=edges"]),
        ("u,v,delay\n0,1,0.1\n1,2,0.2", ["third column", "topology.form=edges"]),
        ("[[4, 1], [0, 2], [1, 3], [2, 4], [3, 0]]", ["topology.form=edges", "topology.form=neighbours"]),
        ("site,a,b,c\na,0,1,n/a\nb,1,0,1\nc,0,1,0", ["line 2", "n/a"]),
        ("source,target\n0,1,0.2\n1,2,0.2", ["line 2", "header"]),
        ("from,to\nParis,Lyon\nlyon,Nice", ["'Lyon'", "'lyon'"]),
        ("paris lyon\nLyon Nice\nNice Paris", ["'Lyon'", "'lyon'"]),
        ("Bern Z\xfcrich\nZu\u0308rich Genf\nGenf Bern", ["Z\\xfcrich", "Zu\\u0308rich"]),
        ("from,to\nRome,New York\nnew_york,Oslo", ["'New York'", "'new_york'"]),
        ("hub gpu-01\ngpu1 hub", ["'gpu-01'", "'gpu1'"]),
        ("from,to\nhub,1\n1.0,2", ["'1'", "'1.0'"]),
        ('{"edges": [["a", "b"], ["B", "c"]]}', ["'b'", "'B'"]),
        ("source,target,Gewicht\n0,1,0.1\n1,2,0.2", ["Gewicht", "topology.weights=metropolis"]),
        ("source,target,share\n0,1,10%\n1,2,20%", "share"),
        ("source,target,linked\n0,1,1\n1,2,1\n0,2,0", "linked"),
        ("source,target,\n0,1,0.1\n1,2,0.2", "column 3"),
        ("source,target,value,mixing\n0,1,5,0.1\n1,2,7,0.2", "mixing"),
        ("0 1 {'w': 0.1}\n1 2 {'w': 0.2}", "`w`"),
        ("[(0, 1, {'w': 0.1}), (1, 2, {'w': 0.2})]", "`w`"),
        ('{"links": [{"source": 0, "target": 1, "value": 0.1}]}', "`value`"),
        ('{"edges": [[0, 1], [1, 2]], "weights": [0.1, 0.2]}', "`weights`"),
        ("graph [ node [ id 0 ] node [ id 1 ] edge [ source 0 target 1 value 0.1 ] ]", "`value`"),
        ("*Vertices 3\n*Edgeslist\n1 2 3", "*edgeslist"),
        ("*Vertices 3\n1 a\n2 a\n3 c\n*Edges\n1 2\n2 3", "same label"),
        ("[[0. 1.]\n [1. 0.]]", "cannot be read"),
        ('{"a": 1}', "no graph"),
        ('{"edges": [[0, 1], ', "cannot be read"),
        ("[[[1]], [[0.5, 0.5], [0.5, 0.5]]]", "1 and 2 nodes"),
        ("<graphml><graph>", "cannot be read"),
        (b"\x93NUMPY\x01", "cannot be read"),
        (b"\x00\x01\x02", "unknown format"),
        (pickle.dumps(nx.path_graph(3)), "pickle"),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_a_wrong_or_ambiguous_file_is_refused(content, facts, tmp_path):
    (tmp_path / "graph.txt").write_bytes(content if isinstance(content, bytes) else content.encode())
    with refused("topology", "graph.txt", mentions=facts):
        read(tmp_path / "graph.txt")


@settings(max_examples=300, deadline=None)
@given(st.lists(st.sampled_from([*'0123 \n\n,;\t[](){}":ab-#', "0.5", " 1", "\n0 ", "source,target\n"]), max_size=16))
def test_no_text_crashes(tmp_path_factory, pieces):
    (path := tmp_path_factory.getbasetemp() / "graph").write_text("".join(pieces))
    try:
        problem = "" if read(path).size else "no workers"
    except ValueError as error:
        problem = str(error) if "fails with" in str(error) or error.key != "topology" or error.value is ... else ""
    assert not problem


@pytest.mark.parametrize("form", ["edges", "adjlist", "npy"])
def test_thousands_of_nodes(form, tmp_path):
    write(form, nx.cycle_graph(2000), tmp_path / "graph")
    assert read(tmp_path / "graph").at(0).outgoing[1999].keys() == {0, 1998}


@pytest.mark.parametrize("text", ["Source,Target,weight\nAnn,Nan,3\nNan,Bob,4", "Ann Nan\nNan Bob"])
def test_a_node_may_have_the_name_nan(text, tmp_path):
    (tmp_path / "graph.csv").write_text(text)
    assert np.allclose(matrix(read(tmp_path / "graph.csv").at(0)), metropolis(nx.path_graph(3)))
