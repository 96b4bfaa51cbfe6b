"""Decide whether rows of cells are matrices, edges or lists of neighbours, and read them as that."""

import re
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal

import numpy as np

from distsgd.core.graphs.cells import Row, is_missing, number
from distsgd.core.graphs.links import Edge, GraphError, Links, of_edges, of_matrix, whole_number

Form = Literal["auto", "matrix", "edges", "neighbours"]
SOURCE = re.compile(r"source|src|from|sender|start|(node|vertex|id)[ _]?[1au]", re.IGNORECASE)
TARGET = re.compile(r"target|dst|dest(ination)?|to|receiver|end|(node|vertex|id)[ _]?[2bv]", re.IGNORECASE)
WEIGHT = re.compile(r"w|weights?|value", re.IGNORECASE)
TURN = re.compile(r"round|step|t|time([ _]?step)?|iter(ation)?|slot", re.IGNORECASE)
EDGE_LIST = "an edge list"
FOR_TURNS = "for graphs that take turns, write the columns source,target,round with that header"


@dataclass(frozen=True)
class Reading:
    """What the user has said about a file. `directed` is None if nothing was said."""

    form: Form = "auto"
    directed: bool | None = None


def of_table(rows: list[Row], reading: Reading, is_bare: bool = False) -> list[Links]:
    """Return the graphs in a table. One that `is_bare` comes from an array, so it has no counts."""
    titles, body = _without_titles([(place, cells) for place, cells in rows if any(cells)])
    if not body:
        raise GraphError("is empty; write one edge per line, such as `0 1`, or a matrix")
    skipped = [f"line {place} is taken for a header" for place, _ in titles]
    if titles and _names_ends(titles[-1][1]) and reading.form == "auto":
        reading = replace(reading, form="edges")
    count, body = (None, body) if is_bare or (reading.form == "edges" and titles) else _without_count(body, reading)
    matrices = None
    if reading.form in ("auto", "matrix"):
        matrices = _matrices([*titles[-1:], *body]) or _matrices(body)
    if matrices and (reading.form == "matrix" or _are_plausible(matrices) or not _name_nodes(body)):
        if count not in (None, len(matrices[0])):
            raise GraphError(f"begins with the count {count}, but its matrix has {len(matrices[0])} columns")
        return [of_matrix(W).remarking(*skipped) for W in matrices]
    if reading.form == "matrix" or (reading.form == "auto" and (_is_labelled(titles, body) or not _name_nodes(body))):
        raise _not_square([(place, cells[1:]) for place, cells in body] if _is_labelled(titles, body) else body)
    return [links.remarking(*skipped) for links in _of_lines(titles, body, reading, count)]


def _without_titles(rows: list[Row]) -> tuple[list[Row], list[Row]]:
    """Split off the lines down to a header that names its columns, or else the lines of words above the numbers."""
    for at, (_, cells) in enumerate(rows[:5]):
        if any(number(cell) is not None for cell in cells):
            break
        if _names_ends(cells) or not cells[0]:
            return rows[: at + 1], rows[at + 1 :]
    first = next((at for at, (_, cells) in enumerate(rows) if any(number(each) is not None for each in cells[:2])), 0)
    is_numeric = all(number(cells[0] or "0") is not None for _, cells in rows[first:])
    return (rows[:first], rows[first:]) if is_numeric else ([], rows)


def _names_ends(header: list[str]) -> bool:
    """Return whether a header has columns for the two ends of an edge."""
    return any(map(SOURCE.fullmatch, header)) and any(map(TARGET.fullmatch, header))


def _is_labelled(titles: list[Row], rows: list[Row]) -> bool:
    """Return whether the header has an empty corner above names, as that of a matrix does."""
    return bool(titles) and not titles[-1][1][0] and number(rows[0][1][0]) is None


def _without_count(rows: list[Row], reading: Reading) -> tuple[int | None, list[Row]]:
    """Split off a first line with the number of nodes, which the number of edges may follow."""
    (place, first), *rest = [(place, [cell for cell in cells if cell]) for place, cells in rows]
    counts = [whole_number(cell) for cell in first[:3]]
    if not rest or not counts[0] or reading.form == "neighbours":
        return None, rows
    if len(first) == 1 and all(len(cells) > 1 for _, cells in rest):
        return counts[0], rows[1:]
    if counts[1:] != [len(rest)] or len(rest) < 2 or reading.form == "edges":
        return None, rows
    if counts[0] == counts[1]:  # as an edge, it would join a node to itself
        return counts[0], rows[1:]
    if counts[0] == len({cell for _, cells in rest for cell in cells[:2]}):
        problem = f"line {place}, `{' '.join(first)}`, may be an edge or the numbers of nodes and edges"
        raise GraphError(f"{problem}; add topology.form=edges if it is an edge, or else put # before it")
    return None, rows


def _matrices(rows: list[Row]) -> list[Any]:
    """Return the square matrices in the rows, one below the other. A single one may have a header or an index."""
    table = [cells for _, cells in rows]
    for has_header, has_index in ((True, True), (True, False), (False, True), (False, False)):
        body = table[has_header:]
        n = len(table[-1]) - has_index
        if not n or not body or any(len(cells) != n + has_index for cells in body):
            continue
        if len(body) % n or ((has_header or has_index) and (len(body) != n or n < 2)):
            continue
        header = table[0][-n:] if has_header else None
        index = [cells[0] for cells in body] if has_index else None
        if not _are_labels(table[0][:-n] if has_header else [], header, index, n):
            continue
        if (values := _numbers([cells[has_index:] for cells in body])) is not None:
            is_shuffled = header and index and {*header} == {*index} and header != index
            order = [header.index(name) for name in index] if header and index and is_shuffled else slice(None)
            return [*values[:, order].reshape(-1, n, n)]
    return []


def _are_labels(corner: list[str], header: list[str] | None, index: list[str] | None, n: int) -> bool:
    """Return whether these cells name the columns and rows. Numbers must count them, or be the same for both."""
    if len(corner) > (index is not None) or any(number(cell) is not None for cell in corner):
        return False
    for labels in (each for each in (header, index) if each is not None):
        numbers = [number(cell) for cell in labels]
        counts = numbers in ([*range(n)], [*range(1, n + 1)]) and (n > 2 or header is not None)
        is_named = all(labels) and {*numbers} == {None}
        if len({*labels}) != n or not (counts or is_named or {*(header or ())} == {*(index or ())}):
            return False
    return True


def _numbers(table: list[list[str]]) -> Any:
    """Return the cells as an array in which empty ones are 0, or None if one is no number."""
    try:
        return np.array(table, dtype=float)
    except ValueError:
        values = [[number(cell or "0") for cell in cells] for cells in table]
        return None if any(None in row for row in values) else np.array(values)


def _are_plausible(matrices: Sequence[Any]) -> bool:
    """Tell matrices from edges that happen to fill a square. Those have nodes above 1, in no symmetric pattern."""
    if len(matrices[0]) == 3 and all(not (W[:, :2] % 1).any() and (W[:, 2] % 1).all() for W in matrices):
        return False  # two columns of nodes, and one of weights
    return all(W.max() <= 1 or (len(W) > 2 and (W == W.T).all() and not W.trace()) for W in matrices)


def _name_nodes(rows: list[Row]) -> bool:
    """Return whether the rows begin with nodes, which are names or whole numbers, rather than with weights."""
    cells = {cell for _, cells in rows for cell in cells[:2] if not is_missing(cell)}
    is_wide = len(rows[-1][1]) > 3 and len({cells[0] for _, cells in rows}) < len(rows)
    if is_wide and all(number(cell) in (0, 1) for cell in rows[-1][1]):
        return False
    return all(number(cell) is None or (whole_number(cell) is not None and cell[0] != "-") for cell in cells)


def _not_square(rows: list[Row]) -> GraphError:
    width = len(rows[0][1])
    for place, cells in rows:
        if len(cells) != width:
            return GraphError(f"has {len(cells)} values in line {place}, but {width} in line {rows[0][0]}; correct it")
    for place, cells in rows[::-1]:
        if words := [cell for cell in cells[::-1] if number(cell or "0") is None]:
            return GraphError(f"has `{words[0]}` in line {place}, which is no number; correct it")
    return GraphError(f"has {len(rows)} rows of {width} values, which is no square matrix and no list of edges")


def _of_lines(titles: list[Row], rows: list[Row], reading: Reading, count: int | None) -> list[Links]:
    """Read a table whose lines are edges, or nodes with their neighbours. A column may give each edge its round."""
    header = titles[-1][1] if titles else []
    remarks = []
    if reading.form != "neighbours" and not header and _is_header(rows):
        remarks.append(f"line {rows[0][0]} is taken for a header")
        header = rows[0][1]
        rows = rows[1:]
    if _names_ends(header):
        turns, choices = _by_columns(header, rows)
        remarks += choices
    else:
        has_index = header[:1] == [""]
        turns = [[(place, cells[has_index:]) for place, cells in rows]]
    turns = [[(place, [*filter(None, cells)]) for place, cells in turn if any(cells)] for turn in turns]
    rows = [row for turn in turns for row in turn]
    if len(turns) == 1 and rows and rows[-1][0] - rows[0][0] >= len(rows):
        remarks.append(f"its blocks of lines are merged into one fixed graph; {FOR_TURNS}")
    if reading.form == "neighbours" or (reading.form == "auto" and _list_neighbours(rows)):
        kind = "a list of neighbours"
        graphs: list[list[Edge]] = [[(cells[0], other, 1.0) for _, cells in rows for other in cells[1:]]]
        nodes: list[Hashable] = [cells[0] for _, cells in rows]
    else:
        kind = EDGE_LIST
        graphs = [[_edge(*row) for row in turn] for turn in turns]
        nodes = []
    edges = [edge for graph in graphs for edge in graph]
    if any(edge[2] < 1 for edge in edges) and (bare := [place for place, cells in rows if len(cells) == 2]):
        raise GraphError(f"has no weight in line {bare[0]}, although other edges have one; add it")
    if not header and any(edge[2] == 0 for edge in edges):
        remarks.append(f"its third column is taken for weights; {FOR_TURNS}")
    pairs = {edge[:2] for edge in edges if edge[0] != edge[1]}
    if reading.directed is None and any((j, i) not in pairs for i, j in pairs):
        remarks.append("links go both ways, unless you add topology.directed=true")
    nodes = [*dict.fromkeys([*nodes, *_counted(count, edges), *(node for edge in edges for node in edge[:2])])]
    return [of_edges(graph, bool(reading.directed), kind, nodes).remarking(*remarks) for graph in graphs]


def _is_header(rows: list[Row]) -> bool:
    """Return whether the first row names the columns of edges between named nodes."""
    (_, first), *rest = rows
    if not rest or not first[0]:
        return bool(rest)
    are_words = len(first) > 1 and all(number(cell) is None for cell in first)
    return are_words and {*first}.isdisjoint(cell for _, cells in rest for cell in cells)


def _by_columns(header: list[str], rows: list[Row]) -> tuple[list[list[Row]], list[str]]:
    """Return the source, the target and the weight of each row, by round. Also say what the other columns became."""
    columns = {name: ["".join(cells[at : at + 1]) for _, cells in rows] for at, name in enumerate(header) if name}
    ends = [columns.pop(next(filter(each.fullmatch, columns))) for each in (SOURCE, TARGET)]
    for (place, cells), *nodes in zip(rows, *ends, strict=True):
        if not all(nodes):
            raise GraphError(f"lacks a node in line {place}, `{' '.join(cells)}`; an edge needs two")
    remarks = []
    rounds: list[int | None] = [0] * len(rows)
    counting = (name for name in filter(TURN.fullmatch, columns) if None not in map(whole_number, columns[name]))
    if name := next(counting, None):
        rounds = [*map(whole_number, columns.pop(name))]
        remarks.append(f"each value of its column {name} gives one graph")
    weights = [""] * len(rows)
    if name := _weight_column(columns):
        weights = columns.pop(name)
        remarks.append(f"its column {name} is taken for the weights")
    remarks += [f"its column {name} is ignored" for name in columns]
    turns: dict[int, list[Row]] = {}
    for (place, _), turn, *cells in zip(rows, rounds, *ends, weights, strict=True):
        turns.setdefault(turn or 0, []).append((place, cells))
    return [turns[turn] for turn in sorted(turns)], remarks


def _weight_column(columns: dict[str, list[str]]) -> str | None:
    """Return the column that is called the weight, or else the only one that holds shares."""
    values = {name: {*map(number, cells)} for name, cells in columns.items() if not TURN.fullmatch(name)}
    shares = [name for name, own in values.items() if own - {0, 1} and all(x is not None and 0 <= x <= 1 for x in own)]
    return next(filter(WEIGHT.fullmatch, columns), shares[0] if len(shares) == 1 else None)


def _list_neighbours(rows: list[Row]) -> bool:
    """Return whether each node has one row, which holds its neighbours."""
    neighbours = {cells[0]: cells[1:] for _, cells in rows}
    widths = {len(cells) for _, cells in rows}
    are_distinct = len(neighbours) == len(rows) and all(len({*cells}) == len(cells) for _, cells in rows)
    if widths == {2} or not are_distinct or any(each not in neighbours for row in neighbours.values() for each in row):
        return False
    is_mutual = all(node in neighbours[each] for node, row in neighbours.items() for each in row)
    if widths == {3} and not is_mutual and all(number(cells[2]) is not None for _, cells in rows):
        problem = "has lines of three numbers, which may be edges with weights or nodes with two neighbours"
        raise GraphError(f"{problem}; add topology.form=edges or topology.form=neighbours")
    return True


def _edge(place: int, cells: list[str]) -> Edge:
    weight = number(cells[2]) if cells[2:] else 1.0
    if len(cells) not in (2, 3) or weight is None:
        problem = f"line {place}, `{' '.join(cells):.60}`, is no edge, which has two nodes and may have a weight"
        remedy = "put quotes around names with spaces, or add topology.form=neighbours if it lists a node's neighbours"
        raise GraphError(f"{problem}; {remedy}")
    return cells[0], cells[1], weight


def _counted(count: int | None, edges: list[Edge]) -> list[str]:
    """Return the nodes that the count in the first line adds to those of the edges."""
    names = {node for edge in edges for node in edge[:2]}
    if count is None or count == len(names):
        return []
    numbers = {whole_number(name) for name in names}
    for first in (0, 1):
        if count < 10**6 and numbers <= {*range(first, first + count)}:
            return [*map(str, range(first, first + count))]
    raise GraphError(f"begins with the count {count}, but its edges have {len(names)} nodes; correct it")
