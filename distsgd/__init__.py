"""Train one model on many machines, and compare the ways to do it.

`DistributedOptimizer` adds a method to your own training loop. `run` and `simulate` start what `run-experiment` would,
and return a `Run`. `runs` returns all results as a DataFrame.

Each name is imported on first use, so `import distsgd` loads neither torch nor pandas.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from distsgd.errors import ConfigError

_MODULES = {
    "DistributedOptimizer": "distsgd.own_loop.optimizer",
    "Run": "distsgd.api.one_run",
    "RunFailedError": "distsgd.errors",
    "run": "distsgd.api.starting",
    "runs": "distsgd.api.all_runs",
    "simulate": "distsgd.api.starting",
}
__all__ = ["ConfigError", "DistributedOptimizer", "Run", "RunFailedError", "run", "runs", "simulate"]

if TYPE_CHECKING:
    from distsgd.api.all_runs import runs
    from distsgd.api.one_run import Run
    from distsgd.api.starting import run, simulate
    from distsgd.errors import RunFailedError
    from distsgd.own_loop.optimizer import DistributedOptimizer
else:  # type checkers would accept any name if they saw `__getattr__`

    def __getattr__(name: str) -> object:
        if name not in _MODULES:
            raise AttributeError(f"module 'distsgd' has no attribute {name!r}")
        return getattr(import_module(_MODULES[name]), name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
