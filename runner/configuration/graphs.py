"""Build a run's topology, and check that it suits the method."""

from typing import TYPE_CHECKING

from distsgd.algorithms.topology import Graph
from distsgd.core.conf.graphs import Tell, graph_for
from distsgd.core.conf.graphs import make_schedule as make_schedule
from distsgd.core.conf.graphs import make_topology as make_topology
from distsgd.runner.identity import chosen
from distsgd.runner.schema import Config

if TYPE_CHECKING:
    from distsgd.algorithms.worker import Algorithm


def make_graph(
    config: Config, algorithm: "Algorithm", size: int, iterations_per_epoch: int, tell: Tell | None = None
) -> Graph | None:
    """Return the graph of a run, or None if the method uses none. `tell` gets the notes about it."""
    config = Config.of(config)
    names = str(chosen(config, "topology")), chosen(config, "algorithm")
    return graph_for(algorithm, config.topology, size, iterations_per_epoch, *names, tell)
