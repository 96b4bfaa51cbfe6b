"""`run-experiment --baseline`: the same command for one machine alone."""

from __future__ import annotations

import re

FLAG = "--baseline"
_OF_SEVERAL = re.compile(
    r"\+{0,2}(algorithm|topology|compression|server|failures|sampling|nodes|evaluation\.model"
    r"|cluster\.(inter|links|core_bandwidth|compute\.(slow|sleep_ranks))|launcher\.(rendezvous|node_rank))[.=]"
)
"""Settings that only mean something for several machines."""


def alone(line: list[str]) -> list[str]:
    """The command line that trains the same model on the same data, for as long, on one node.

    >>> alone(["-m", "algorithm=diloco", "algorithm.period=4,8", "nodes=4", "steps=300", "seed=0,1"])
    ['-m', 'steps=300', 'seed=0,1', 'algorithm=allreduce', 'nodes=1']
    """
    return [*(word for word in line if not _OF_SEVERAL.match(word)), "algorithm=allreduce", "nodes=1"]
