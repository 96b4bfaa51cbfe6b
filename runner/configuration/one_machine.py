"""`run-experiment --baseline`: run the same command on one machine too, for comparison."""

import re
from collections.abc import Sequence

from distsgd.runner.configuration.compose import compose, naming
from distsgd.runner.schema import Composed, ComposedCell

_DISTRIBUTED = re.compile(
    r"\+{0,2}(algorithm|topology|compression|server|failures|sampling|nodes|evaluation\.model"
    r"|cluster\.(inter|links|regions|core_bandwidth|compute\.(slow|sleep_ranks))|launcher\.(rendezvous|node_rank))[.=]"
)
"""Settings that only mean something for several machines."""
METHOD = {"_target_": "distsgd.algorithms.allreduce.AllReduce", "worker": "node"}


def alone(line: list[str]) -> list[str]:
    """Return the command line that trains the same model on the same data, for as long, on one node.

    >>> alone(["-m", "algorithm=diloco", "algorithm.period=4,8", "nodes=4", "steps=300", "seed=0,1"])
    ['-m', 'steps=300', 'seed=0,1', 'algorithm=allreduce', 'nodes=1']
    """
    return [*(word for word in line if not _DISTRIBUTED.match(word)), "algorithm=allreduce", "nodes=1"]


def baselines(line: list[str], cells: Sequence[ComposedCell]) -> list[ComposedCell]:
    """Return the one-machine runs for the cells of a command line."""
    line = alone(line)
    keys = {word.lstrip("+").partition("=")[0] for word in line}
    if "optimizer" not in keys and any(key.startswith("optimizer.") for key in keys):  # keep the method's optimizer
        line += ["-m", f"optimizer={','.join(sorted({str(config.choices['optimizer']) for config, _ in cells}))}"]
    with naming(line):
        found = compose(line)
    for config, _ in found:
        without_method(config)
    return found


def without_method(config: Composed) -> None:
    """Remove what a preset has set for its own method."""
    config["algorithm"] = {**METHOD}
    config["topology"], config["compression"] = {"_target_": None}, {}
    config["choices"] |= {"topology": "none", "compression": "none"}
