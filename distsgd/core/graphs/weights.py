"""Give a graph's links their mixing weights, and check the result."""

import hashlib
import math
from collections.abc import Callable, Iterable, Sequence
from typing import Literal, get_args

from distsgd.algorithms.topology import ROUNDING, Mixing, Topology, cut_off
from distsgd.core.graphs.links import GraphError, Links
from distsgd.errors import require

Weights = Literal["auto", "metropolis", "uniform"]
"""`auto` keeps given shares. Otherwise it is `metropolis` for an undirected graph, and `uniform` for a directed one."""
Tell = Callable[[str], object]
"""Takes a note for the user."""
ONLY_LINKS = "add topology.weights=metropolis to use only its links"


def weighted(graphs: Sequence[Links], name: str, weights: str = "auto", tell: Tell | None = None) -> Topology:
    """Return the topology that takes these graphs in turn. It must be connected."""
    require(weights in get_args(Weights), "topology.weights", weights, "must be auto, metropolis or uniform")
    if len(sizes := sorted({len(links.sent) for links in graphs})) > 1:
        raise GraphError(f"has graphs of {' and '.join(map(str, sizes))} nodes; give all the same nodes")
    rules = [_rule(links) if weights == "auto" else weights for links in graphs]
    slots = []
    for number, (links, rule) in enumerate(zip(graphs, rules, strict=True)):
        try:
            slots.append(_mixing(links, rule))
        except GraphError as error:
            raise GraphError(f"in its graph {number}, {error}" if len(graphs) > 1 else error) from None
    topology = Topology(name, slots)
    if problem := disconnection(topology):
        raise GraphError(f"{problem}; add links that join them")
    if tell is not None:
        tell(f"topology={name}: {_reading(graphs, rules)}")
    return topology


def disconnection(topology: Topology) -> str:
    """Say how a graph is disconnected. Return "" if it is not."""
    if not (lost := cut_off(topology)):
        return ""
    listed = ", ".join(map(str, lost[:5])) + f" and {len(lost) - 5} more" * (len(lost) > 5)
    return f"is disconnected: no path leads from worker 0 to worker{'s' * (len(lost) > 1)} {listed} and back"


def fingerprint(topologies: Iterable[Topology]) -> str:
    """Return 6 hexadecimal digits that depend only on the matrices. Their last bits may differ between machines."""
    digest = hashlib.sha256()
    for topology in topologies:
        for slot in topology.slots:
            digest.update(repr([[(j, round(p, 10)) for j, p in sent.items()] for sent in slot.outgoing]).encode())
        digest.update(b"then")
    return digest.hexdigest()[:6]


def _rule(links: Links) -> str:
    if links.doubtful:
        problem = f"has numbers under `{links.doubtful[0]}`, which may or may not be the weights of its edges"
        raise GraphError(f"{problem}; give each edge its number under the name weight, or {ONLY_LINKS}")
    if links.has_shares:
        return "given"
    return "uniform" if links.is_directed else "metropolis"


def _mixing(links: Links, rule: str) -> Mixing:
    if rule == "metropolis":
        return Mixing.metropolis(links.peers)
    if rule == "uniform":
        return Mixing.uniform(links.peers)
    outgoing = [{j: share for j, share in sent.items() if j != i} for i, sent in enumerate(links.sent)]
    return Mixing([_own_share(links, i) for i in range(len(outgoing))], outgoing)


def _own_share(links: Links, i: int) -> float:
    """Check the weights of worker i's messages, and return what they leave for itself."""
    sent = links.sent[i]
    total = math.fsum(sent.values())
    if min(sent.values(), default=0) < 0:
        raise GraphError(f"worker {i} has the negative weight {min(sent.values()):g}; correct it, or {ONLY_LINKS}")
    if i not in sent:
        if total > 1 - ROUNDING:
            problem = f"the weights of worker {i}'s edges sum to {total:.7g}, which leaves it no share of its own"
            raise GraphError(f"{problem}; make their sum less than 1, or {ONLY_LINKS}")
        return 1 - total
    if abs(total - 1) > _allowance(links, len(sent)):
        remedy = "transpose it, because its rows do" if _rows_sum_to_one(links) else f"correct it, or {ONLY_LINKS}"
        raise GraphError(f"column {i}, the shares of worker {i}'s model, sums to {total:.7g} and not to 1; {remedy}")
    if sent[i] <= abs(total - 1):
        problem = f"worker {i} gives its own model the weight {sent[i]:g}, which must be positive"
        raise GraphError(f"{problem}; use (W + I) / 2, or {ONLY_LINKS}")
    return sent[i] if abs(total - 1) <= ROUNDING else sent[i] + (1 - total)


def _allowance(links: Links, count: int) -> float:
    """Return by how much a sum of so many weights may miss 1."""
    return ROUNDING + min(count * links.rounding, 0.005)


def _rows_sum_to_one(links: Links) -> bool:
    sums = [0.0] * len(links.sent)
    for sent in links.sent:
        for j, share in sent.items():
            sums[j] += share
    return all(abs(total - 1) <= _allowance(links, len(sums)) for total in sums)


def _reading(graphs: Sequence[Links], rules: Sequence[str]) -> str:
    """Say how the graphs were understood."""
    first = graphs[0]
    links = sum(map(len, first.peers))
    counted = f"{links} one-way links" if first.is_directed else f"{links // 2} links"
    what = f"{first.kind} of {len(first.sent)} nodes and {counted}"
    if len(graphs) > 1:
        what = f"{len(graphs)} graphs that take turns; the first is {what}"
    names = {"given": "its own weights", "metropolis": "Metropolis weights", "uniform": "uniform weights"}
    remarks = [each for links, rule in zip(graphs, rules, strict=True) for each in _remarks(links, rule)]
    return "; ".join([f"{what}, with {' or '.join(map(names.__getitem__, sorted({*rules})))}", *dict.fromkeys(remarks)])


def _remarks(links: Links, rule: str) -> list[str]:
    remarks = [*links.remarks]
    columns = [*enumerate(links.sent)]
    if rule != "given":
        if any(weight != 1 for i, sent in columns for j, weight in sent.items() if j != i):
            remarks.append("the weights that it came with are not used")
        if rule == "metropolis" and links.is_directed:
            remarks.append("these make every link go both ways")
    elif any(i not in sent for i, sent in columns):
        remarks.append("each worker keeps what its edges leave of 1")
    elif (error := max(abs(math.fsum(sent.values()) - 1) for _, sent in columns)) > ROUNDING:
        remarks.append(f"its rounded weights miss a sum of 1 by up to {error:.1g}, which the diagonal makes up for")
    return remarks
