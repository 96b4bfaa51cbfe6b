"""Read rows of cells as matrices, edges or lists of neighbours. Rows that give two different graphs are refused."""

import contextlib
import re
from dataclasses import dataclass
from typing import Any, Literal

import numpy as np

from distsgd.core.graphs.cells import Row, folded, is_missing, number
from distsgd.core.graphs.links import Edge, GraphError, Links, may_be_weights, of_edges, of_matrix, whole_number

Form = Literal["auto", "matrix", "edges", "neighbours"]
SOURCE = re.compile(r"source|src|from|sender|start|(node|vertex|id)[ _]?[1au]", re.IGNORECASE)
TARGET = re.compile(r"target|dst|dest(ination)?|to|receiver|end|(node|vertex|id)[ _]?[2bv]", re.IGNORECASE)
WEIGHT = re.compile(r"w|value|(.*[ _])?weights?", re.IGNORECASE)
TURN = re.compile(r"round|step|t|time([ _]?step)?|iter(ation)?|slot", re.IGNORECASE)
FOR_TURNS = "for graphs that take turns, write the columns source,target,round with that header"


@dataclass(frozen=True)
class Reading:
    """What the user has said about a file. `directed` is None if nothing was said."""

    form: Form = "auto"
    directed: bool | None = None


def of_table(rows: list[Row], reading: Reading) -> list[Links]:
    """Return the graphs in a table."""
    titles, rows = _without_titles([(place, cells) for place, cells in rows if any(cells)])
    if not rows:
        raise GraphError("is empty; write one edge per line, such as `0 1`, or a matrix")
    header = titles[-1][1] if titles else []
    first, *rest = ([*filter(None, cells)] for _, cells in rows)
    is_count = len(first) == 1 and min(map(len, rest), default=0) > 1 and reading.form != "neighbours"
    count = whole_number(first[0]) if is_count else None  # of the nodes, as decentralizepy writes it
    rows = rows[1:] if count else rows
    if _names_ends(header) and reading.form in ("auto", "edges"):
        graphs = _of_edges(header, rows, reading)
    else:
        graphs = _only_reading(titles[-1:], rows, reading)
    if count and count != len(graphs[0].sent):
        raise GraphError(f"begins with the count {count}, but has {len(graphs[0].sent)} nodes; correct it")
    return [links.remarking(*(f"line {place} is taken for a header" for place, _ in titles)) for links in graphs]


def _without_titles(rows: list[Row]) -> tuple[list[Row], list[Row]]:
    """Split off the first lines of words, down to the header. A line that names a node is no title."""
    is_numbered = bool(rows) and number(rows[-1][1][0] or "0") is not None
    titles = 0
    for at, (_, cells) in enumerate(rows[:10]):
        words = [cell for cell in cells if cell and number(cell) is None]
        nodes = {cell for _, other in rows if other is not cells for cell in other[:2]} if words else ()
        has_node = not {*map(folded, words)}.isdisjoint(map(folded, nodes))
        if _names_ends(cells) and (not has_node or any(map(WEIGHT.fullmatch, cells))):
            return rows[: at + 1], rows[at + 1 :]
        has_number = any(number(cell) is not None for cell in (cells[:2] if is_numbered else cells))
        if titles == at < len(rows) - 1 and words and not has_node and not has_number:
            is_below_header = at and len([*filter(None, rows[at - 1][1])]) == len(words) == len(rows[-1][1])
            titles += is_numbered or not is_below_header
    return rows[:titles], rows[titles:]


def _names_ends(header: list[str]) -> bool:
    """Return whether a header has columns for the two ends of an edge."""
    are_words = all(number(cell) is None for cell in header)
    return are_words and any(map(SOURCE.fullmatch, header)) and any(map(TARGET.fullmatch, header))


def _only_reading(titles: list[Row], rows: list[Row], reading: Reading) -> list[Links]:
    """Return the graphs of the one form that fits the rows."""
    header = titles[0][1] if titles else []
    square = _square([*titles, *rows]) or _square(rows)
    if reading.form == "matrix" or (reading.form == "auto" and _is_matrix(rows, square)):
        if not square:
            raise _not_square(rows)
        return [of_matrix(W) for W in _numbers(square).reshape(-1, len(square[0][1]), len(square[0][1]))]
    if rows[1:] and [cells[0] for _, cells in rows].count("") == 1 and not rows[0][1][0]:  # as pandas writes `,0,1`
        return _of_edges(rows[0][1], rows[1:], reading)
    if reading.form == "edges":
        return _of_edges(header, rows, reading)
    lists = [[*filter(None, cells)] for _, cells in rows]
    by_place = _neighbours_by_place(lists)
    by_name = {node: others for node, *others in lists}
    are_lists = len(by_name) == len(lists) and all(len({*cells}) == len(cells) for cells in lists)
    are_lists = are_lists and all(other in by_name for others in by_name.values() for other in others)
    if reading.form == "neighbours" or (are_lists and _is_mutual(by_name)):
        return [_of_neighbours(by_place or lists, reading)]
    if not by_place and (not are_lists or {*map(len, lists)} == {2}):
        return _of_edges(header, rows, reading)
    neighbours = _of_neighbours(by_place or lists, reading)
    edges = neighbours
    with contextlib.suppress(GraphError):
        [edges, *_] = _of_edges(header, rows, Reading("edges", reading.directed))
    if [*map(set, edges.peers)] != [*map(set, neighbours.peers)]:
        remedy = "add topology.form=edges or topology.form=neighbours for a file, or give a NetworkX graph in Python"
        raise GraphError(f"has rows that may be edges or lists of neighbours, which give different graphs; {remedy}")
    return [neighbours]


def _square(rows: list[Row]) -> list[Row]:
    """Return the cells of square matrices, one below the other, or []. A single one may have a header or an index."""
    for has_header, has_index in ((True, True), (True, False), (False, True), (False, False)):
        body = rows[has_header:]
        n = len(rows[-1][1]) - has_index
        if not n or not body or any(len(cells) != n + has_index for _, cells in body):
            continue
        if len(body) % n or ((has_header or has_index) and (len(body) != n or n < 2)):
            continue
        corner, header = (rows[0][1][:-n], rows[0][1][-n:]) if has_header else ([], [])
        index = [cells[0] for _, cells in body] if has_index else []
        if len(corner) > has_index or any(number(cell) is not None for cell in corner):
            continue
        across, down = (each if {*header} == {*index} else [*map(folded, each)] for each in (header, index))
        if header and sorted(across) == sorted({*down}):
            columns = [across.index(name) + 1 for name in down]
            return [(place, [cells[column] for column in columns]) for place, cells in body]
        if all(_are_labels(each, n) for each in (header, index) if each) and (header or not index or _is_index(index)):
            return [(place, cells[has_index:]) for place, cells in body]
    return []


def _are_labels(cells: list[str], n: int) -> bool:
    """Return whether these are n different names, or numbers that count to n."""
    numbers = [number(cell) for cell in cells]
    return len({*cells} - {""}) == n and ({*numbers} == {None} or numbers in ([*range(n)], [*range(1, n + 1)]))


def _is_index(labels: list[str]) -> bool:
    """Return whether labels without a header are an index. Two numbers are rather the sources of two edges."""
    return len(labels) > 2 or number(labels[0]) is None


def _is_matrix(rows: list[Row], square: list[Row]) -> bool:
    """Return whether the rows hold weights, where edges and lists of neighbours would have nodes."""
    firsts = {cell for _, cells in rows for cell in cells[:2] if number(cell) is not None and not is_missing(cell)}
    if any(whole_number(cell) is None or cell[0] == "-" for cell in firsts):
        return True
    last = rows[-1][1]
    if len(last) > 3 and all(number(cell or "0") in (0, 1) for cell in last[1:]):
        return True
    values = np.array([[number(cell or "0") for cell in cells] for _, cells in square], dtype=float)  # words are NaN
    if np.isnan(values).sum() * 2 >= values.size:
        return False
    if number(last[0]) is None or len(last) > len(square[0][1]):  # it has an index
        return number(last[0]) is None or not rows[0][1][0] or np.nanmax(values) <= 1 or _is_undirected(values)
    if len(last) == 3 and (values[:, 2] % 1).all():  # two nodes, and a weight
        return False
    return bool(np.nanmax(values) <= 1) or _is_undirected(values)


def _is_undirected(values: Any) -> bool:
    """Return whether these are the adjacency matrices of undirected graphs with three nodes or more."""
    n = values.shape[1]
    return n > 2 and all((W == W.T).all() and not W.trace() for W in values.reshape(-1, n, n))


def _numbers(rows: list[Row]) -> Any:
    """Return the cells as an array, in which empty ones are 0."""
    with contextlib.suppress(ValueError):
        return np.array([cells for _, cells in rows], dtype=float)
    for place, cells in rows:
        if words := [cell for cell in cells if number(cell or "0") is None]:
            raise GraphError(f"has `{words[0]}` in line {place}, which is no number; correct it")
    return np.array([[number(cell or "0") for cell in cells] for _, cells in rows])


def _not_square(rows: list[Row]) -> GraphError:
    has_index = number(rows[-1][1][0] or "0") is None
    rows = [
        (place, cells[has_index:]) for place, cells in rows if any(number(cell) is not None for cell in cells)
    ] or rows
    width = len(rows[0][1])
    for place, cells in rows:
        if len(cells) != width:
            return GraphError(f"has {len(cells)} values in line {place}, but {width} in line {rows[0][0]}; correct it")
    return GraphError(f"has {len(rows)} rows of {width} values, which is no square matrix and no list of edges")


def _neighbours_by_place(lists: list[list[str]]) -> list[list[str]]:
    """If row i lists the neighbours of node i, who all list it too, return each row after its node. Else return [].

    Either every row also lists its own node, or none does.
    """
    numbers = [[str(whole_number(cell)) for cell in cells] for cells in lists]
    for first in (0, 1):
        rows = {str(node): row for node, row in enumerate(numbers, first)}
        are_alike = len({node in row for node, row in rows.items()}) == 1
        if are_alike and _is_mutual(rows) and all(len({*row}) == len(row) for row in numbers):
            return [[node, *(other for other in row if other != node)] for node, row in rows.items()]
    return []


def _is_mutual(neighbours: dict[str, list[str]]) -> bool:
    return all(node in neighbours.get(other, ()) for node, others in neighbours.items() for other in others)


def _of_neighbours(lists: list[list[str]], reading: Reading) -> Links:
    edges: list[Edge] = [(node, other, 1.0) for node, *others in lists for other in others]
    links = of_edges(edges, bool(reading.directed), "a list of neighbours", [cells[0] for cells in lists])
    return links.remarking(*_on_direction(edges, reading))


def _of_edges(header: list[str], rows: list[Row], reading: Reading) -> list[Links]:
    """Read one edge from each row. A column may give each edge its round."""
    if _names_ends(header):
        turns, remarks, doubtful = _by_columns(header, rows)
    else:
        has_index = header[:1] == [""]
        rows = [(place, [*filter(None, cells[has_index:])]) for place, cells in rows]
        turns, remarks, doubtful = [rows], [], []
        if reading.form == "auto":
            _refuse_doubtful(header[has_index:], rows)
    graphs = [[_edge(place, [*filter(None, cells)]) for place, cells in turn] for turn in turns]
    edges = [edge for graph in graphs for edge in graph]
    bare = [place for turn in turns for place, cells in turn if not any(cells[2:])]
    if bare and any(weight < 1 for _, _, weight in edges):
        raise GraphError(f"has no weight in line {bare[0]}, although other edges have one; add it")
    if len(turns) == 1 and rows[-1][0] - rows[0][0] >= len(rows):
        remarks.append(f"its blocks of lines are merged into one fixed graph; {FOR_TURNS}")
    remarks += _on_direction(edges, reading)
    nodes = [*dict.fromkeys(node for edge in edges for node in edge[:2])]
    found = (of_edges(graph, bool(reading.directed), "an edge list", nodes) for graph in graphs)
    return [links.remarking(*remarks).doubting(doubtful) for links in found]


def _refuse_doubtful(header: list[str], rows: list[Row]) -> None:
    """Refuse a first line that may be no edge, and a third column that may hold no weights."""
    (place, first), *rest = rows
    nodes = {cell for _, cells in rest for cell in cells[:2]}
    if len(rest) > 1 and [*map(whole_number, first)] == [len(nodes), len(rest)]:
        problem = f"line {place}, `{' '.join(first)}`, may be an edge or the numbers of nodes and edges"
        raise GraphError(f"{problem}; add topology.form=edges if it is an edge, or else put # before it")
    third = {number(cells[2]) for _, cells in rows if len(cells) == 3} - {None}
    name = header[2] if len(header) == 3 and number(header[2]) is None else ""
    may_be_rounds = 0 in third and all(whole_number(value) is not None for value in third)
    if not WEIGHT.fullmatch(name) and (may_be_rounds or (name and third)):
        remedy = "add topology.form=edges if it does, or else write a header that begins with source,target"
        raise GraphError(f"has a third column that may or may not hold weights; {remedy}")


def _by_columns(header: list[str], rows: list[Row]) -> tuple[list[list[Row]], list[str], list[str]]:
    """Return the source, the target and the weight of each row, by round.

    Also say what the other columns became, and which of them may be the weights.
    """
    if all(cells[:1] == [str(row)] and len(cells) == len(header) + 1 for row, (_, cells) in enumerate(rows, 1)):
        header = ["", *header]  # R gives its index no name
    for place, cells in rows:
        if any(cells[len(header) :]):
            raise GraphError(f"has more values in line {place} than its header has names; name every column")
    names = [name if name and name not in header[:at] else f"column {at + 1}" for at, name in enumerate(header)]
    columns = {name: ["".join(cells[at : at + 1]) for _, cells in rows] for at, name in enumerate(names)}
    ends = [columns.pop(next(filter(each.fullmatch, columns))) for each in (SOURCE, TARGET)]
    counting = (name for name in filter(TURN.fullmatch, columns) if None not in map(whole_number, columns[name]))
    turn_name = next(counting, "")
    weight_name = min(filter(WEIGHT.fullmatch, columns), key=lambda name: name.lower() != "weight", default="")
    rounds = columns.pop(turn_name, [""] * len(rows))
    weights = columns.pop(weight_name, [""] * len(rows))
    turns: dict[int, list[Row]] = {}
    for (place, cells), turn, source, target, weight in zip(rows, rounds, *ends, weights, strict=True):
        if not source or not target:
            raise GraphError(f"lacks a node in line {place}, `{' '.join(cells)}`; an edge needs two")
        turns.setdefault(whole_number(turn) or 0, []).append((place, [source, target, weight]))
    remarks = [f"each value of its column {turn_name} gives one graph"] if turn_name else []
    remarks += [f"its column {weight_name} is taken for the weights"] if weight_name else []
    remarks += [f"its column {name} is ignored" for name in columns if name in header]
    is_certain = weight_name.lower() == "weight" and any(weights)
    return [turns[turn] for turn in sorted(turns)], remarks, [] if is_certain else may_be_weights(columns)


def _edge(place: int, cells: list[str]) -> Edge:
    weight = number(cells[2]) if cells[2:] else 1.0
    if len(cells) not in (2, 3) or weight is None:
        problem = f"line {place}, `{' '.join(cells):.60}`, is no edge, which has two nodes and may have a weight"
        remedy = "put quotes around names with spaces, or add topology.form=neighbours or topology.form=matrix"
        raise GraphError(f"{problem}; {remedy}")
    return cells[0], cells[1], weight


def _on_direction(edges: list[Edge], reading: Reading) -> list[str]:
    pairs = {edge[:2] for edge in edges}
    is_open = reading.directed is None and any((j, i) not in pairs for i, j in pairs)
    return ["links go both ways, unless you add topology.directed=true"] if is_open else []
