"""Build a topology, and check that it suits the method."""

from functools import partial

from distsgd.algorithms.topologies import sequence
from distsgd.algorithms.topology import Graph, Phases, Topology
from distsgd.core.conf.build import Node, build
from distsgd.errors import ConfigError, require


def make_topology(node: Node, size: int) -> Topology:
    """Return one topology for `size` workers, or a periodic sequence of several."""
    require(isinstance(node, dict), "topology", node, "must name a topology by _target_, as topology=sequence does")
    if "sequence" in node:
        parts = node["sequence"]
        require(isinstance(parts, list), "topology.sequence", parts, "must be a list of topologies")
        return sequence(size, [make_topology(part, size) for part in parts])
    topology = build(node, "topology", size)
    assert isinstance(topology, Topology)
    return topology


def make_schedule(node: Node, size: int, iterations_per_epoch: int) -> Topology | Phases:
    """Return one topology, a sequence, or phases that begin at given epochs."""
    if "phases" not in node:
        return make_topology(node, size)
    phases = node["phases"]
    require(isinstance(phases, list), "topology.phases", phases, "must be a list, as in topology=two_then_one_peer")
    for phase in phases:
        if set(phase) != {"epoch", "topology"}:
            raise ConfigError("topology.phases", ..., f"{phase} must hold `epoch` and `topology`, and nothing else")
    return Phases([(phase["epoch"] * iterations_per_epoch, make_topology(phase["topology"], size)) for phase in phases])


def checked_graph(
    node: Node | Topology, needed: str, size: int, iterations_per_epoch: int, name: str, method: str
) -> Graph | None:
    """Return the graph if it is of the `needed` kind. Errors use the names of the topology and the method."""
    refusal = partial(ConfigError, "topology", name)
    if isinstance(node, dict) and node.get("_target_") is None and not {"phases", "sequence"} & set(node):
        if needed != "none":
            raise refusal(f"{method} needs one, e.g. topology=ring")
        return None
    if needed == "none":
        raise refusal(f"{method} uses no topology", "leave it out")
    graph = node if isinstance(node, Topology) else make_schedule(node, size, iterations_per_epoch)
    if needed == "static" and not (isinstance(graph, Topology) and graph.period == 1):
        raise refusal(f"{method} needs neighbours that stay the same", "use topology=ring, complete or torus")
    if needed in ("doubly_stochastic", "static") and not graph.doubly_stochastic:
        problem = f"{method} needs a doubly stochastic matrix, but with {size} workers this is only column-stochastic"
        raise refusal(problem, "use topology=ring, complete or bipartite_exponential")
    if needed == "bipartite" and not _pairs_even_with_odd(graph):
        problem = f"{method} needs pairs of an even and an odd rank, and so an even number of workers (here {size})"
        raise refusal(problem, "use nodes=2, 4, ... and topology=bipartite_exponential")
    return graph


def _pairs_even_with_odd(graph: Topology | Phases) -> bool:
    topologies = [topology for _, topology in graph.phases] if isinstance(graph, Phases) else [graph]
    return all(
        len(peers) == 1 and all((i - j) % 2 == 1 and i in slot.outgoing[j] for j in peers)
        for topology in topologies
        for slot in topology.slots
        for i, peers in enumerate(slot.outgoing)
    )
