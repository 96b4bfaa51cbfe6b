"""Makes pieces so small that a small model is cut into as many as a large one."""

import importlib
from contextlib import ExitStack, contextmanager
from unittest import mock

SMALL = {
    "algorithms.compression.pieces": {"CPU_PIECE": 1 << 12, "GPU_PIECE": 1 << 12},
    "algorithms.compression.encoding": {"MESSAGE_PIECE": 1 << 12},
    "core.elastic.packing": {"PIECE_BYTES": 1 << 16},
    "core.real.means": {"MEAN_PIECE": 1 << 12},
    "core.real.transport": {"MOST_UNSENT_BYTES": 1 << 14},
    "own_loop.ahead.provisional": {"LEAST_PIECE": 1 << 12},
    "runner.problems.pieces": {"SMALLEST": 1 << 12},
}


def small_pieces(shrink=1):
    """Use it in each process. `shrink` makes them smaller still."""
    return _resized(lambda small, usual: small / shrink)


def shrunk_pieces(shrink):
    """Cut a model into the same pieces as one that is `shrink` times as large."""
    return _resized(lambda small, usual: usual / shrink)


@contextmanager
def _resized(size):
    with ExitStack() as stack:
        for name, sizes in SMALL.items():
            module = importlib.import_module(f"distsgd.{name}")
            smaller = {key: max(1, int(size(small, getattr(module, key)))) for key, small in sizes.items()}
            stack.enter_context(mock.patch.multiple(module, **smaller))
        yield
