"""Train one model on many machines, and compare the ways to do it.

`DistributedOptimizer` adds a method to your own training loop. `run` and `simulate` start what `run-experiment` would,
and return a `Run`. `sweep` makes many. `runs` returns all results as a DataFrame, and `table` and `plot` compare them.

These names are stable (docs/api.md). Each is imported on first use, so `import distsgd` loads neither torch nor pandas.
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING

from distsgd.entry_points import lacking as _lacking
from distsgd.errors import ConfigError, DistsgdError, LoopError, RunFailedError

__all__ = ["DistributedOptimizer", "Run", "plot", "run", "runs", "simulate", "sweep", "table"]
__all__ += ["ConfigError", "DistsgdError", "LoopError", "RunFailedError"]
__all__ += ["Algorithm", "Encoding", "Group", "Handle", "Mixing", "State", "Stepwise", "Topology", "Worker"]
__all__ += ["Client", "Dataset", "Federated", "InMemory", "Server", "Span"]
MODULES = {
    "algorithms.compression.encoding": ["Encoding"],
    "algorithms.rounds": ["Client", "Federated", "Server"],
    "algorithms.stepwise": ["State", "Stepwise"],
    "algorithms.topology": ["Mixing", "Topology"],
    "algorithms.worker": ["Algorithm", "Group", "Handle", "Worker"],
    "api.all_runs": ["runs"],
    "api.one_run": ["Run"],
    "api.reports": ["plot", "table"],
    "api.starting": ["run", "simulate", "sweep"],
    "participant.optimizer": ["DistributedOptimizer"],
    "runner.data.dataset": ["Dataset", "InMemory"],
    "runner.schedules": ["Span"],
}

if TYPE_CHECKING:
    from distsgd.algorithms.compression.encoding import Encoding
    from distsgd.algorithms.rounds import Client, Federated, Server
    from distsgd.algorithms.stepwise import State, Stepwise
    from distsgd.algorithms.topology import Mixing, Topology
    from distsgd.algorithms.worker import Algorithm, Group, Handle, Worker
    from distsgd.api.all_runs import runs
    from distsgd.api.one_run import Run
    from distsgd.api.reports import plot, table
    from distsgd.api.starting import run, simulate, sweep
    from distsgd.participant.optimizer import DistributedOptimizer
    from distsgd.runner.data.dataset import Dataset, InMemory
    from distsgd.runner.schedules import Span
else:  # type checkers would accept any name if they saw `__getattr__`

    def __getattr__(name: str) -> object:
        for module, names in MODULES.items():
            if name in names:
                if sys.platform == "win32" and module.startswith(("api.", "participant.")):
                    raise ImportError("distsgd does not run on native Windows; install it under WSL 2")
                if module.startswith("api.") and (message := _lacking(f"distsgd.{name}")):
                    raise ImportError(message)
                return getattr(import_module(f"distsgd.{module}"), name)
        raise AttributeError(f"module 'distsgd' has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
