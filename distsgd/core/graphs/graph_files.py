"""Read a graph from a file. Its content tells its format, so its name may end in anything."""

import ast
import codecs
import contextlib
import gzip
import io
import json
import re
import warnings
import zipfile
from functools import lru_cache
from pathlib import Path
from typing import Any

import numpy as np

from distsgd.core.graphs.cells import rows_of
from distsgd.core.graphs.links import GraphError, Links, of_edges, of_sparse
from distsgd.core.graphs.naming import short_name
from distsgd.core.graphs.objects import links_in
from distsgd.core.graphs.tables import EDGE_LIST, Form, Reading, of_table
from distsgd.errors import ConfigError, require

FORMATS = "save it as text, CSV, JSON, GraphML or GML, or with numpy.save or torch.save"
MOST_LINES = 2_500_000  # half the most edges, because a line usually stands for both directions
OF_NETWORKX = {  # a reader, and how its format begins
    "read_gexf": re.compile(r"\s*<.*?<gexf|\s*<gexf", re.DOTALL),
    "read_graphml": re.compile(r"\s*<"),
    "parse_gml": re.compile(r"(\s*(Creator|Version|#).*\n)*\s*graph\s*\["),
    "parse_pajek": re.compile(r"\s*\*(network|vertices)", re.IGNORECASE),
    "parse_multiline_adjlist": re.compile(r"(#.*\n)*(\S+ 0\n)*\S+ \d+\n\S+ \{"),
}
BRACKETS = re.compile(r"\s*(\w+\s*=\s*)?([\w.]+\()?[\[{]")  # JSON, or what Python and MATLAB print
PANDAS_HEADER = re.compile(r"0,1(,2)?\n(?!(?s:.*)^(0,1|1,0)\b)", re.MULTILINE)  # if no other line has that edge


def from_file(
    path: str | None = None, form: Form = "auto", directed: bool | None = None, name: str | None = None
) -> list[Links]:
    """Return the graphs in a file.

    Args:
        path: the file.
        form: what its lines of text are, if that is not clear.
        directed: whether each of its edges goes only one way. By default it goes both ways, unless the format says.
        name: its name in messages and tables.
    """
    require(path, "topology", "file", "needs a path", "write topology=graph.txt")
    name = name or short_name(str(path))
    try:
        return _read(Path(str(path)).expanduser().read_bytes(), Reading(form, directed), Path(str(path)).suffix)
    except OSError as error:
        problem = f"cannot be read as a file ({error.strerror})"
        raise ConfigError("topology", path, problem, "give the path of a graph, or a name such as ring") from None
    except GraphError as error:
        raise ConfigError("topology", name, str(error)) from None


@lru_cache(maxsize=4)  # the runs of a sweep share their files
def _read(content: bytes, reading: Reading, suffix: str) -> list[Links]:
    if content.startswith(b"\x1f\x8b"):
        return _read(_parsed(gzip.decompress, content), reading, suffix)
    if content.startswith((b"\x93NUMPY", b"PK\x03\x04", b"\x80")):
        return links_in(_parsed(_arrays, content), reading)
    text = _decoded(content)
    if (lines := text.count("\n")) > MOST_LINES:
        raise GraphError(f"has {lines:,} lines, and the limit is {MOST_LINES:,}; use a graph with fewer edges")
    for reader, beginning in OF_NETWORKX.items():
        if beginning.match(text[:2000]):
            return links_in(_parsed(_with_networkx, reader, text, reading.directed))
    if text.startswith("%%MatrixMarket"):
        return links_in(_parsed(_matrix_market, text))
    if BRACKETS.match(bare := re.sub(r"(?m)^[ \t]*(#|//|```).*", "", text)):
        with contextlib.suppress(json.JSONDecodeError):
            return links_in(json.loads(bare), reading)
        return _of_printed(bare.strip(), reading)
    if suffix == ".adjlist" and reading.form == "auto":
        reading = Reading("neighbours", reading.directed)
    if reading.directed is None and re.search(r"(?m)^[^#<\n]*->", text):
        reading = Reading(reading.form, True)
    graphs = of_table(rows_of(text), reading)
    if PANDAS_HEADER.match(text) and graphs[0].kind == EDGE_LIST:
        return [graphs[0].remarking("line 1 is taken for an edge; if it is the header that pandas writes, delete it")]
    return graphs


def _parsed(parse: Any, *arguments: Any) -> Any:
    try:
        return parse(*arguments)
    except (GraphError, ConfigError):
        raise
    except Exception as error:  # each library has its own errors for a damaged file
        reason = str(error).partition("\n")[0]
        raise GraphError(f"cannot be read ({type(error).__name__}: {reason:.150}); {FORMATS}") from None


def _decoded(content: bytes) -> str:
    is_wide = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = content.decode("utf-16" if is_wide else "utf-8-sig")
    except UnicodeDecodeError:
        text = content.decode("cp1252", "replace")
    if "\0" in text:
        raise GraphError(f"is in an unknown format; {FORMATS}")
    return re.sub(r"\r\n?", "\n", text).rstrip("\x1a")


def _arrays(content: bytes) -> Any:
    """Load a file of numpy, scipy or torch. No code in it is run."""
    file = io.BytesIO(content)
    if content.startswith(b"\x93NUMPY"):
        return np.load(file, allow_pickle=False)
    names = zipfile.ZipFile(io.BytesIO(content)).namelist() if content.startswith(b"PK") else []
    if names and all(name.endswith(".npy") for name in names):
        arrays = dict(np.load(file, allow_pickle=False))
        return _of_scipy(arrays) if {"format", "shape", "data"} <= arrays.keys() else arrays
    if "[Content_Types].xml" in names:
        raise GraphError("is a spreadsheet; save it as CSV")
    import torch

    try:
        with warnings.catch_warnings(action="ignore"):
            return torch.load(file, map_location="cpu", weights_only=True)
    except Exception:  # torch's own text advises loading it unsafely
        raise GraphError(f"is damaged, or a pickle of more than tensors, which could run code; {FORMATS}") from None


def _of_scipy(arrays: dict[str, Any]) -> Any:
    if "indptr" in arrays:
        lines = np.repeat(np.arange(len(arrays["indptr"]) - 1), np.diff(arrays["indptr"]))
        places = (
            (arrays["indices"], lines) if arrays["format"].item() in (b"csc", "csc") else (lines, arrays["indices"])
        )
    else:
        places = arrays["row"], arrays["col"]
    return of_sparse(arrays["shape"], places, arrays["data"])


def _matrix_market(text: str) -> Any:
    kind = text.partition("\n")[0].lower().split()
    if "coordinate" not in kind:
        raise GraphError(f"is a dense Matrix Market file; {FORMATS}")
    (_, sizes), *entries = rows_of(text)
    weights = {(int(i) - 1, int(j) - 1): float(weight[0]) if weight else 1.0 for _, (i, j, *weight) in entries}
    listed = [*weights.items(), *(((j, i), w) for (i, j), w in weights.items() if i > j and "symmetric" in kind)]
    indices = np.array([place for place, _ in listed], dtype=int).reshape(-1, 2).T
    return of_sparse([*map(int, sizes[:2])], indices, [weight for _, weight in listed])


def _with_networkx(reader: str, text: str, directed: bool | None) -> Links:
    import networkx

    if reader == "parse_gml":
        graph = networkx.parse_gml(text, label="id")
        labels = networkx.get_node_attributes(graph, "label")
        if len({*labels.values()}) == len(graph):
            graph = networkx.relabel_nodes(graph, labels)
    elif reader == "parse_multiline_adjlist":
        kind = networkx.DiGraph if directed else networkx.Graph
        graph = networkx.parse_multiline_adjlist(iter(text.splitlines()), create_using=kind)
    else:
        graph = getattr(networkx, reader)(io.StringIO(text.strip()) if reader.startswith("read") else text)
    edges = [(i, j, float(weight)) for i, j, weight in graph.edges(data="weight", default=1)]
    return of_edges(edges, graph.is_directed() if directed is None else directed, "a graph", graph.nodes)


def _of_printed(text: str, reading: Reading) -> list[Links]:
    """Read a Python literal, or else take each innermost pair of square brackets for a row."""
    try:
        literal = ast.literal_eval(re.sub(r"^\w+\s*=\s*", "", text))
    except (ValueError, SyntaxError, TypeError, MemoryError, RecursionError):
        if "{" in text or text.count("[") != text.count("]"):
            return links_in(_parsed(json.loads, text))
        inner = re.findall(r"\[([^\[\]]*)\]", text)
        rows = re.split(r"[;\n]", inner[0]) if len(inner) == 1 else inner
        return of_table(rows_of("\n".join(" ".join(row.replace(",", " ").split()) for row in rows)), reading)
    return links_in(literal, reading)
