"""Build a topology, and check that it suits the method."""

import contextlib
import math
import traceback
from fractions import Fraction
from functools import partial
from pathlib import Path
from typing import Any

from distsgd.algorithms.topologies import sequence
from distsgd.algorithms.topology import MOST_EDGES, Graph, Mixing, Phases, Topology, check_limits, parents
from distsgd.core.conf.build import Node, build, locate, parameters_of
from distsgd.core.graphs.naming import file_name, is_file
from distsgd.core.graphs.objects import as_topology
from distsgd.core.graphs.weights import Tell, disconnection
from distsgd.core.survival import methods_in
from distsgd.errors import ConfigError, as_typed, require

IN_PAIRS = "bipartite_exponential"


def make_topology(node: Node, size: int, name: str = "", tell: Tell | None = None) -> Topology:
    """Return one topology for `size` workers, or a periodic sequence of several.

    A function may return a graph in any form, and of another size. `tell` gets a note on how it was understood.
    """
    require(isinstance(node, dict), "topology", node, "must name a topology by _target_, as topology=sequence does")
    if "sequence" in node:
        parts = node["sequence"]
        require(isinstance(parts, list), "topology.sequence", parts, "must be a list of topologies")
        return sequence(size, _parts(parts, size, tell))
    name = name or (file_name(node) if is_file(node) else str(node.get("_target_")))
    graph, weights = _called(node, size, name)
    topology = as_topology(graph, name, weights, tell)
    if tell is not None and not isinstance(graph, Topology) and not is_file(node):
        is_steady = as_topology(_called(node, size, name)[0], name, weights) == topology
        problem = "gives another graph at each call, but every process must get the same one"
        require(is_steady, "topology", name, problem, "seed it inside, or set its argument, as in topology.seed=0")
    return topology


def _parts(nodes: list[Node], size: int, tell: Tell | None) -> list[Topology]:
    """Build the parts of one graph, and stop as soon as they are too large together."""
    parts, edges = [], 0
    for node in nodes:
        parts.append(make_topology(node, size, tell=tell))
        check_limits(size, edges := edges + parts[-1].edges)
    return parts


def _called(node: Node, size: int, name: str) -> tuple[object, str]:
    """Return what a topology's function gives, and the setting `weights` if the function does not take it itself.

    Its first argument is the number of workers, unless the settings give that argument, or it has none.
    """
    parameters = dict(parameters_of(locate(node.get("_target_"), "topology")))
    for of_networkx in ("create_using", "backend_kwargs"):
        parameters.pop(of_networkx, None)
    positional = [key for key, each in parameters.items() if each.kind < each.KEYWORD_ONLY]
    arguments = [size for first in positional[:1] if first not in node]
    settings = dict(node)
    takes_weights = "weights" in parameters or any(each.kind is each.VAR_KEYWORD for each in parameters.values())
    weights = "auto" if takes_weights else settings.pop("weights", "auto")
    if arguments and str(node["_target_"]).startswith("networkx"):
        _refuse_huge(settings, size, name)
    try:
        return build(settings, "topology", *arguments), weights
    except ConfigError:
        raise
    except Exception as error:  # a user's function may raise anything
        last = traceback.extract_tb(error.__traceback__)[-1]
        problem = f"fails with {type(error).__name__}: {error} ({Path(last.filename).name}, line {last.lineno})"
        raise ConfigError("topology", name, problem) from error


def _refuse_huge(settings: Node, size: int, name: str) -> None:
    """Try a generator of NetworkX on fewer workers, because it cannot be stopped once it builds a huge graph."""

    def tried(workers: int) -> tuple[int, int]:
        with contextlib.suppress(Exception):  # its settings may not fit so few; the real call reports other errors
            graph = build(settings, "topology", workers)
            return len(graph), graph.number_of_edges() * (1 if graph.is_directed() else 2)
        return workers, 0

    if size > 8 and (nodes := tried(8)[0]) > 3 * 8:
        problem = f"its first argument is not the number of workers: 8 gives {nodes} nodes"
        raise ConfigError("topology", name, problem, "set that argument, as in topology.n=5")
    if size**2 > MOST_EDGES and (fewer := tried(250)[1]) > 250 and (more := tried(500)[1]):
        check_limits(size, round(0.8 * more * (size / 500) ** min(2, math.log2(more / fewer))))  # 0.8 allows for chance


def make_schedule(
    node: Node, size: int, iterations_per_epoch: int | Fraction | None, name: str = "", tell: Tell | None = None
) -> Topology | Phases:
    """Return one topology, a sequence, or phases that begin at the steps nearest to given epochs.

    Without `iterations_per_epoch`, the phases keep their epochs.
    """
    if "phases" not in node:
        return make_topology(node, size, name, tell)
    phases = node["phases"]
    require(isinstance(phases, list), "topology.phases", phases, "must be a list, as in topology=two_then_one_peer")
    for phase in phases:
        if not isinstance(phase, dict) or set(phase) != {"epoch", "topology"}:
            raise ConfigError("topology.phases", ..., f"{phase} must hold `epoch` and `topology`, and nothing else")
        is_number = isinstance(phase["epoch"], int | float) and 0 <= phase["epoch"] < float("inf")
        require(is_number, "topology.phases", ..., f"the epoch {phase['epoch']!r} must be a number, 0 or more")
    starts = [phase["epoch"] for phase in phases]
    if iterations_per_epoch is not None:
        starts = [round(epoch * iterations_per_epoch) for epoch in starts]
    topologies = _parts([phase["topology"] for phase in phases], size, tell)
    return Phases([*zip(starts, topologies, strict=True)])


def gossip_rate(algorithm: object) -> Fraction:
    """Return the matrices that a method, or the one inside it, takes from the graph per step."""
    return next((part.gossip_rate for part in methods_in(algorithm) if hasattr(part, "gossip_rate")), Fraction(1))


def graph_for(
    algorithm: Any,
    node: Node | Topology,
    size: int,
    iterations_per_epoch: int,
    name: str,
    method: str,
    tell: Tell | None = None,
) -> Graph | None:
    """Return the graph on which a method runs. With `tell`, also look for what the user should know about it.

    Errors use the names of the topology and the method.
    """
    needed = algorithm.topology
    if isinstance(node, dict) and node.get("_target_") is None and not {"phases", "sequence"} & set(node):
        require(needed == "none", "topology", name, f"{method} needs one, e.g. topology=ring")
        return None
    require(needed != "none", "topology", name, f"{method} uses no topology", "leave it out")
    per_epoch = iterations_per_epoch * gossip_rate(algorithm)
    graph = node if isinstance(node, Topology) else make_schedule(node, size, per_epoch, name, tell)
    check_size(graph, size, name)
    _check_kind(graph, needed, name, method)
    if needed == "tree":
        assert isinstance(graph, Topology)
        return _spanning_tree(graph, name, method, tell)
    if tell is not None:
        _refuse_divergence(graph, algorithm, name, method)
        _warn(graph, algorithm, name, tell)
    return graph


def _check_kind(graph: Topology | Phases, needed: str, name: str, method: str) -> None:
    refusal, size = partial(ConfigError, "topology", name), graph.size
    if needed in ("static", "tree") and not (isinstance(graph, Topology) and graph.period == 1):
        examples = "chain or tree" if needed == "tree" else "ring, complete or torus"
        raise refusal(f"{method} needs neighbours that stay the same", f"use topology={examples}")
    if needed in ("doubly_stochastic", "static") and not graph.doubly_stochastic:
        problem = f"{method} needs a doubly stochastic matrix, but with {size} workers this is only column-stochastic"
        remedy = "use Metropolis weights, or topology=ring, complete or bipartite_exponential"
        raise refusal(f"{problem} ({_worst_row(graph)})", remedy)
    if needed == "bipartite" and (problem := _not_in_pairs(graph)):
        remedy = "use nodes=2, 4, ... and " if size % 2 else "use "
        raise refusal(f"{method} needs pairs of an even and an odd rank, {problem}", f"{remedy}topology={IN_PAIRS}")


def check_size(graph: Graph, workers: int, name: str) -> None:
    remedy = f"use {graph.size} workers, or a graph of {workers}"
    require(graph.size == workers, "topology", name, f"has {graph.size} workers, but {workers} are training", remedy)


def topologies_in(graph: Topology | Phases) -> list[Topology]:
    return [topology for _, topology in graph.phases] if isinstance(graph, Phases) else [graph]


def _slots(graph: Topology | Phases) -> list[Mixing]:
    return [slot for topology in topologies_in(graph) for slot in topology.slots]


def _worst_row(graph: Topology | Phases) -> str:
    sums = [(i, slot.own[i] + sum(row.values())) for slot in _slots(graph) for i, row in enumerate(slot.incoming)]
    i, total = max(sums, key=lambda each: abs(each[1] - 1))
    return f"row {i} sums to {total:.7g}"


def _not_in_pairs(graph: Topology | Phases) -> str:
    """Say why a step does not pair even ranks with odd ones. Return "" if all do."""
    if graph.size % 2:
        return f"and so an even number of workers (here {graph.size})"
    for slot in _slots(graph):
        for i, peers in enumerate(slot.outgoing):
            if len(peers) != 1:
                return f"but worker {i} has {len(peers)} neighbours in one step"
            [j] = peers
            if (i - j) % 2 == 0:
                return f"but worker {i} sends to worker {j}"
            if i not in slot.outgoing[j]:
                return f"but worker {i} sends to worker {j}, which does not send back"
    return ""


def _spanning_tree(graph: Topology, name: str, method: str, tell: Tell | None) -> Topology:
    """Return the tree of the shortest paths to worker 0."""
    given = graph.at(0)
    refusal = partial(ConfigError, "topology", name, remedy="use topology=chain or tree")
    if any(out.keys() != into.keys() for out, into in zip(given.outgoing, given.incoming, strict=True)):
        raise refusal(f"{method} needs links that go both ways, but this graph is directed")
    if problem := disconnection(graph):
        raise refusal(f"{problem}, so {method} finds no tree in it")
    above = parents(graph)
    links = sum(map(len, given.outgoing)) // 2
    if tell is not None and links >= graph.size:
        kept = f"the shortest paths to worker 0: {graph.size - 1} of the {links} links"
        tell(f"topology={name}: {method} needs a tree, so it uses only {kept}")
    return Topology(graph.name, [Mixing.metropolis([above[i]] if i else [] for i in range(graph.size))])


def needed_settings(graph: Topology | Phases, part: Any, name: str) -> dict[str, object]:
    """Return the settings without which a method, apart from those inside it, diverges on a graph."""
    topologies = topologies_in(graph) if hasattr(part, "needs_on_graph") else []
    try:
        return {key: value for each in topologies for key, value in part.needs_on_graph(each).items()}
    except ValueError as error:
        raise ConfigError("topology", name, str(error)) from error


def _refuse_divergence(graph: Topology | Phases, algorithm: object, name: str, method: str) -> None:
    for part in methods_in(algorithm):
        for key, value in needed_settings(graph, part, name).items():
            problem = f"{method} diverges on it at any rate with {key}={as_typed(getattr(part, key))}"
            raise ConfigError("topology", name, problem, f"set {key}={as_typed(value)} in {type(part).__name__}")


def _warn(graph: Topology | Phases, algorithm: object, name: str, tell: Tell) -> None:
    judges = [part.notes_on_graph for part in methods_in(algorithm) if hasattr(part, "notes_on_graph")]
    for topology in topologies_in(graph):
        if problem := disconnection(topology):
            tell(f"warning: topology={name}: {problem}, so their models will not agree")
        for problem in (each for judge in judges for each in judge(topology)):
            tell(f"warning: topology={name}: {problem}")
