"""Read a graph from Python's objects: arrays, tensors, nested lists, NetworkX graphs, and the dicts of JSON files."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from distsgd.algorithms.topology import Mixing, Topology, check_limits
from distsgd.core.graphs.links import (
    Edge,
    GraphError,
    Links,
    doubtful_attributes,
    may_be_weights,
    of_edges,
    of_matrix,
    of_sparse,
    weight_of,
    whole_number,
)
from distsgd.core.graphs.tables import Reading, of_table
from distsgd.core.graphs.weights import Tell, weighted
from distsgd.errors import ConfigError

FORMS = "a square matrix, a NetworkX graph, a list of edges, a Topology, or a list of several graphs"
EDGES = ("edges", "links", "edge_list", "edge_index")  # the names that a dict may give them
PRECISIONS = {"float16": 2**-11, "bfloat16": 2**-8}  # how far these types may round a weight


def as_topology(graph: object, name: str, weights: str = "auto", tell: Tell | None = None) -> Topology:
    """Return any graph as a checked topology. `name` is for messages, and `tell` gets a note on how it was read."""
    if isinstance(graph, Topology) and weights == "auto":
        return graph
    try:
        return weighted(links_in(graph), name, weights, tell)
    except GraphError as error:
        raise ConfigError("topology", name, str(error)) from None


def links_in(graph: Any, reading: Reading | None = None) -> list[Links]:
    """Return the links of a graph, or of each graph in a list."""
    reading = reading or Reading()
    if isinstance(graph, Links):
        return [graph]
    if isinstance(graph, Topology):
        return links_in(graph.slots)
    if isinstance(graph, Mixing):
        return [Links([{i: graph.own[i], **sent} for i, sent in enumerate(graph.outgoing)], "a mixing matrix")]
    if hasattr(graph, "is_directed"):
        check_limits(len(graph), graph.number_of_edges() * (1 if graph.is_directed() else 2))
        return [of_edges(graph.edges(data=True), graph.is_directed(), "a graph", graph.nodes)]
    if isinstance(graph, Mapping):
        return _of_dict(graph, reading)
    if hasattr(graph, "shape"):
        precision = PRECISIONS.get(str(getattr(graph, "dtype", "")).removeprefix("torch."), 0.0)
        return [replace(links, precision=precision) for links in _of_array(_as_array(graph), reading)]
    if isinstance(graph, str | bytes) or not isinstance(graph, Sequence | Iterator) or not (parts := [*graph]):
        raise GraphError(f"holds {graph!r:.40}, which is no graph; give {FORMS}")
    if all(map(_is_row, parts)):
        doubtful = doubtful_attributes(cell for row in parts if isinstance(row, list | tuple) for cell in row[2:])
        return [links.doubting(doubtful) for links in _of_rows(parts, reading)]
    return [links for part in parts for links in links_in(part, reading)]


def _is_row(part: Any) -> bool:
    """Return whether a part of a list is a row of a matrix or an edge, rather than a whole graph."""
    if isinstance(part, list | tuple):
        return all(not isinstance(each, list | tuple) and getattr(each, "ndim", 0) == 0 for each in part)
    return getattr(part, "ndim", None) == 1


def _as_array(array: Any) -> Any:
    """Return a dense array, or the links of a sparse one."""
    if hasattr(array, "tocoo"):  # scipy
        entries = array.tocoo()
        return of_sparse(array.shape, (entries.row, entries.col), entries.data)
    if not (hasattr(array, "to_dense") and hasattr(array, "detach")):
        return np.asarray(array)
    array = array.detach().cpu()  # torch, whose bfloat16 numpy lacks
    if array.ndim == 2 and "sparse" in str(array.layout):
        entries = array.to_sparse_coo().coalesce()
        return of_sparse(array.shape, entries.indices().numpy(), entries.values().double().numpy())
    return array.to_dense().double().numpy()


def _of_array(array: Any, reading: Reading) -> list[Links]:
    if isinstance(array, Links):
        return [array]
    if array.ndim == 3 or array.dtype.kind not in "biuf":
        return links_in([*array] if array.ndim == 3 else array.tolist(), reading)
    if array.ndim != 2 or not array.size:
        raise GraphError(f"holds an array of shape {array.shape}; give {FORMS}")
    rows, columns = array.shape
    if rows == columns and reading.form in ("auto", "matrix") and (rows > 3 or array.max() <= 1):
        return [of_matrix(array.astype(float))]
    is_edge_index = rows == 2 < columns and (array % 1 == 0).all()  # as in PyTorch Geometric
    check_limits(0, max(rows, columns))
    if not is_edge_index and columns > 3 and rows % columns and reading.form == "auto":
        raise GraphError(f"holds a matrix of {rows} rows and {columns} columns, which is not square; give {FORMS}")
    return _of_rows((array.T if is_edge_index else array).tolist(), reading, is_array=True)


def _of_rows(rows: list[Any], reading: Reading, is_array: bool = False) -> list[Links]:
    rows = [[_cell(each) for each in row] for row in rows]
    is_square = all(len(row) == len(rows) for row in rows)
    if is_square and not is_array and not any(isinstance(each, str) for row in rows for each in row):
        return _of_array(np.array(rows, dtype=float), reading)
    return of_table([(number, [*map(str, row)]) for number, row in enumerate(rows, 1)], reading)


def _cell(value: Any) -> float | str:
    if isinstance(value, Mapping):
        return weight_of(value)
    value = value.item() if hasattr(value, "item") else value
    return value if isinstance(value, int | float) else str(value)


def _of_dict(graph: Mapping[Any, Any], reading: Reading) -> list[Links]:
    """Read NetworkX's forms for JSON, a dict of each node's neighbours, or a dict that holds graphs by any names."""
    is_directed = bool(graph.get("directed")) if reading.directed is None else reading.directed
    listed = graph.get("nodes")
    nodes = [_name(node) for node in listed] if isinstance(listed, list) else []
    if nodes and isinstance(rows := graph.get("adjacency"), list) and all(map(_lists_dicts, rows)):
        pairs = zip(nodes, rows, strict=False)
        edges: list[Edge] = [(node, _name(each), each) for node, row in pairs for each in row]
        return [_between(nodes, edges, is_directed)]
    if (key := next((key for key in EDGES if key in graph), None)) is not None:
        if _lists_dicts(graph[key]) or (nodes and isinstance(graph[key], list)):
            graphs = [_between(nodes, [*map(_edge, graph[key])], is_directed)]
        else:
            graphs = links_in(graph[key], Reading("edges", is_directed or reading.directed))
        beside = {
            str(name): map(_cell, part) for name, part in graph.items() if name not in (key, "nodes") and _is_row(part)
        }
        doubtful = may_be_weights(beside)  # such as PyTorch Geometric's edge_weight
        return [links.doubting(doubtful) for links in graphs]
    if edges := _of_neighbours(graph):
        return [of_edges(edges, is_directed, "a list of neighbours", map(_name, graph))]
    parts = {key: part for key, part in graph.items() if _holds_graph(part)}
    if not parts:
        raise GraphError(f"holds a dict with the keys {[*graph]!r:.60}, which is no graph; give {FORMS}")
    remark = f"it is read from {', '.join(map(str, parts))}"
    if len(parts) > 1:
        remark += ", which take turns in this order; for one fixed graph, save only one of them"
    return [links.remarking(remark) for part in parts.values() for links in links_in(part, reading)]


def _lists_dicts(part: Any) -> bool:
    return isinstance(part, list) and all(isinstance(each, Mapping) for each in part)


def _between(nodes: list[str], edges: list[Edge], is_directed: bool) -> Links:
    if nodes and (unknown := {end for edge in edges for end in edge[:2]} - {*nodes}):
        raise GraphError(f"has an edge to {min(map(str, unknown))}, which is not among its nodes; correct it")
    return of_edges(edges, is_directed, "a graph", nodes)


def _of_neighbours(graph: Mapping[Any, Any]) -> list[Edge]:
    """Return the edges of {node: [neighbours]} or {node: {neighbour: weight}}, or [] for any other dict."""
    if not all(isinstance(each, Mapping | set) or _is_row(each) for each in graph.values()):
        return []
    rows = {node: _by_neighbour(each) for node, each in graph.items()}
    if {*map(_name, rows)}.isdisjoint(_name(other) for row in rows.values() for other in row):
        return []
    return [(_name(node), _name(other), data) for node, row in rows.items() for other, data in row.items()]


def _by_neighbour(neighbours: Any) -> Mapping[Any, Any]:
    return neighbours if isinstance(neighbours, Mapping) else dict.fromkeys(map(_name, neighbours), 1)


def _holds_graph(part: Any) -> bool:
    if isinstance(part, list | tuple):
        return not _is_row(part)
    return isinstance(part, Mapping) or getattr(part, "ndim", 0) > 1 or hasattr(part, "is_directed")


def _name(node: Any) -> str:
    """Return a node's name as text, because the keys of JSON are text."""
    name = node.get("id", node.get("name")) if isinstance(node, Mapping) else node
    return str(name if (number := whole_number(name)) is None else number)


def _edge(edge: Any) -> Edge:
    if isinstance(edge, Mapping) and {"source", "target"} <= edge.keys():
        return _name(edge["source"]), _name(edge["target"]), edge
    if isinstance(edge, list | tuple) and len(edge) in (2, 3):
        return _name(edge[0]), _name(edge[1]), edge[2] if edge[2:] else 1.0
    raise GraphError(f"has the edge {edge!r:.60}; write each as [0, 1], or with the keys source and target")
