"""The links of one graph, as a matrix or a list of edges gives them.

In a mixing matrix, W[i, j] is the weight that worker i gives to the model of worker j. So x <- W x, and columns belong
to senders. An adjacency matrix follows NetworkX instead: A[i, j] = 1 is an edge from i to j.
"""

import math
import re
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

import numpy as np

from distsgd.algorithms.topology import TOLERANCE, check_limits
from distsgd.core.graphs.cells import folded, is_missing, number

Edge = tuple[Hashable, Hashable, Any]
"""A sender, a receiver, and a weight or a dict of attributes. The weight of an unweighted edge is 1."""
OF_STRUCTURE = ("source", "target", "id", "key")  # the attributes of an edge whose meaning is known
WHOLE = re.compile(r"[-+]?\d+(\.0*)?|\d\.\d+[eE]\+?\d+")  # numpy saves the node 12 as 1.200e+01
PERCENT = re.compile(r"[\d.,]+ ?%")
FLOAT32 = 2**-23  # its relative precision


class GraphError(ValueError):
    """A fault in a user's graph. Its text continues a sentence that begins with the graph's name."""


@dataclass(frozen=True)
class Links:
    """Who sends to whom, before the weights are chosen or checked.

    Args:
        sent: sent[i][j] is the weight of the link from i to j. It may hold i's own weight.
        kind: what they came from, such as "an edge list".
        remarks: the choices that were made in reading them.
        precision: the error that each weight may have, because its array's type has few bits.
        doubtful: the names of columns or attributes that were not read, but may be the weights.
    """

    sent: Sequence[dict[int, float]]
    kind: str
    remarks: Sequence[str] = ()
    precision: float = 0.0
    doubtful: Sequence[str] = ()

    @cached_property
    def rounding(self) -> float:
        """The error that each weight may have: half a unit of its last digit. Fewer than three digits are exact."""
        weights = {weight for sent in self.sent for weight in sent.values()}
        fitting = (d for d in range(9) if all(math.isclose(round(w, d), w, rel_tol=FLOAT32) for w in weights))
        digits = next(fitting, 0)
        return self.precision + (0.5 / 10**digits if digits >= 3 else 0.0)

    @property
    def peers(self) -> list[list[int]]:
        return [[j for j in weights if j != i] for i, weights in enumerate(self.sent)]

    @property
    def is_directed(self) -> bool:
        return any(i not in self.sent[j] for i, weights in enumerate(self.sent) for j in weights)

    @property
    def has_shares(self) -> bool:
        """Whether the weights are meant for mixing. Weights of 1 or more, such as counts, only mark the links."""
        weights = ((i == j, weight) for i, sent in enumerate(self.sent) for j, weight in sent.items())
        return any(weight not in (0, 1) if is_own else weight < 1 for is_own, weight in weights)

    def remarking(self, *remarks: str) -> "Links":
        return replace(self, remarks=(*remarks, *self.remarks))

    def doubting(self, names: Iterable[str]) -> "Links":
        return replace(self, doubtful=(*self.doubtful, *names))


def may_be_weights(columns: Mapping[str, Iterable[object]]) -> list[str]:
    """Return the names of the columns that would change the graph if they were its weights. An index is none of them.

    >>> may_be_weights({"share": ["0.5", ""], "percent": ["25 %"], "km": [7, 12], "row": [0, 1], "kind": ["fibre"]})
    ['share', 'percent']
    """

    def would_count(column: Iterable[object]) -> bool:
        cells = [*map(str, column)]
        values = {
            value for cell in {*cells} if (value := number("0.5" if PERCENT.fullmatch(cell) else cell)) is not None
        }
        is_index = len(values) == len(cells) and all(value.is_integer() for value in values)
        return not is_index and any(value < 1 for value in values)

    return [name for name, column in columns.items() if would_count(column)]


def doubtful_attributes(edges: Iterable[object]) -> list[str]:
    """Return the attributes that may be the weights of the edges that have none. Each edge is a dict, or is skipped."""
    columns: dict[str, list[object]] = {}
    for data in edges:
        if isinstance(data, Mapping) and "weight" not in data:
            for name, value in data.items():
                columns.setdefault(str(name), []).append(value)
    return [name for name in may_be_weights(columns) if name not in OF_STRUCTURE]


def weight_of(data: Any) -> float:
    weight = data.get("weight", 1) if isinstance(data, Mapping) else data
    try:
        return float(weight)
    except TypeError, ValueError:
        raise GraphError(f"has the weight {weight!r:.40}, which is no number") from None


def of_matrix(W: Any) -> Links:
    """Return the links of a square array: an adjacency matrix or a mixing matrix."""
    is_entry = ~(abs(W) < TOLERANCE)  # NaN is one
    check_limits(len(W), int(is_entry.sum()))
    rows, columns = np.nonzero(is_entry)
    return _of_entries(len(W), rows, columns, W[is_entry])


def of_sparse(shape: Sequence[int], indices: Any, values: Any) -> Any:
    """Return the links of a sparse matrix, whose repeated entries add up. `indices` are its rows and its columns.

    If it is not square, or has three rows at most, it may be a list of edges. Then return it as a dense array.
    """
    height, width = map(int, shape)
    check_limits(height, len(values) if height == width else height * width)
    places, where = np.unique(np.ravel_multi_index(tuple(indices), (height, width)), return_inverse=True)
    sums = np.bincount(where, values, len(places))
    if height == width > 3:
        is_kept = ~(abs(sums) < TOLERANCE)
        rows, columns = np.divmod(places[is_kept], width)
        return _of_entries(height, rows, columns, sums[is_kept])
    return np.bincount(places, sums, height * width).reshape(height, width)


def _of_entries(size: int, rows: Any, columns: Any, values: Any) -> Links:
    """Return the links of a matrix from its entries that are not 0, which come row by row."""
    for at in np.flatnonzero(~np.isfinite(values))[:1]:
        place = f"row {rows[at]} and column {columns[at]}"
        raise GraphError(f"has the weight {values[at]} in {place}; weights must be finite numbers")
    by_rows, by_columns = ([{i: 0.0} for i in range(size)] for _ in range(2))
    for i, j, weight in zip(rows.tolist(), columns.tolist(), values.tolist(), strict=True):
        by_rows[i][j] = by_columns[j][i] = weight
    mixing = Links(by_columns, "a mixing matrix")
    links = mixing if mixing.has_shares else Links(by_rows, "an adjacency matrix")
    if np.allclose(values, [by_rows[j].get(i, 0.0) for i, j in zip(rows.tolist(), columns.tolist(), strict=True)]):
        return links
    meaning = "is the weight that worker i gives to j" if links is mixing else "is a link from worker i to j"
    return links.remarking(f"it is not symmetric, and the entry in row i and column j {meaning}")


def of_edges(edges: Iterable[Edge], is_directed: bool, kind: str, nodes: Iterable[Hashable] = ()) -> Links:
    """Return the links of edges between nodes of any names. `nodes` may list some that have no edge."""
    edges = list(edges)
    doubtful = doubtful_attributes(data for _, _, data in edges)
    edges = [(source, target, weight_of(data)) for source, target, data in edges]
    ranks, remarks = _ranks([*nodes, *(node for edge in edges for node in edge[:2])])
    check_limits(size := len({*ranks.values()}), len(edges))
    sent: list[dict[int, float]] = [{} for _ in range(size)]
    for source, target, weight in edges:
        i = ranks[source]
        j = ranks[target]
        if not math.isfinite(weight):
            raise GraphError(f"has the weight {weight} between {source} and {target}; weights must be finite numbers")
        if sent[i].get(j, weight) != weight:
            remedy = "list each edge once" + ", or add topology.directed=true" * (not is_directed)
            raise GraphError(f"has the weights {sent[i][j]:g} and {weight:g} between {source} and {target}; {remedy}")
        if weight or i == j:
            sent[i][j] = weight
        if weight and not is_directed:
            sent[j][i] = weight
    if lost := [(source, target) for source, target, weight in edges if not weight and ranks[source] != ranks[target]]:
        remarks.append(
            f"edges with the weight 0 are left out: {len(lost)}, the first from {lost[0][0]} to {lost[0][1]}"
        )
    return Links(sent, kind, remarks, doubtful=doubtful)


def whole_number(node: object) -> int | None:
    """Return the number of a node that is called 3, "3" or 3.0, or None for any other name."""
    text = str(node)
    return int(float(text)) if WHOLE.fullmatch(text) and float(text).is_integer() else None


def _ranks(nodes: Iterable[Hashable]) -> tuple[dict[Hashable, int], list[str]]:
    """Number the nodes: whole numbers in ascending order, and other names in the order in which they first appear."""
    numbers = {node: whole_number(node) for node in dict.fromkeys(nodes)}
    if not numbers:
        raise GraphError("has no nodes")
    are_names = {*numbers.values()} == {None}
    for node in numbers:
        if is_missing(str(node)) and not (are_names and str(node).istitle()):  # Nan is a name, unlike nan and NaN
            raise GraphError(f"has the node {node}, which stands for a missing value; give it a number or a name")
    if None in numbers.values():
        _refuse_two_spellings(numbers)
        remark = f"workers are numbered as the nodes first appear, from {next(iter(numbers))}"
        return {node: rank for rank, node in enumerate(numbers)}, [remark]
    known = {node: whole for node, whole in numbers.items() if whole is not None}
    ascending = sorted({*known.values()})
    places = {whole: rank for rank, whole in enumerate(ascending)}
    remark = f"its nodes {ascending[0]} to {ascending[-1]} become the workers 0 to {len(places) - 1}"
    is_renamed = ascending != [*range(len(places))]
    return {node: places[whole] for node, whole in known.items()}, [remark] * is_renamed


def _refuse_two_spellings(numbers: Mapping[Hashable, int | None]) -> None:
    spellings: dict[int | str, Hashable] = {}
    for node, whole in numbers.items():
        if (first := spellings.setdefault(folded(str(node)) if whole is None else whole, node)) != node:
            problem = f"has the nodes {first!r} and {node!r}"
            if not f"{first}{node}".isascii():  # they may look the same
                problem += f" ({first!a} and {node!a})"
            raise GraphError(f"{problem}; spell them alike if they are one node, or else rename one")
