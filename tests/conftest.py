"""Settings for the whole test session, most of them for speed."""

import atexit
import contextlib
import gc
import os
import sys
from collections.abc import Iterator

import garbage
import pytest
from hypothesis import HealthCheck, find, settings, strategies

UNTIMED = {"deadline": None, "suppress_health_check": [HealthCheck.too_slow]}
settings.register_profile("random", **UNTIMED, derandomize=False)  # --hypothesis-profile=random tries new examples
settings.register_profile("seeded", **UNTIMED, derandomize=True, database=None)
settings.load_profile("seeded")

os.environ["DISTSGD_LAUNCHER"] = "local"  # even if SLURM is installed; its tests pass launcher=slurm
os.environ["OMP_NUM_THREADS"] = "1"  # Tests run in parallel, so extra threads would only compete for the cores.

# Without cached bytecode, pytest and every new process would compile the same files again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# Under this policy, which child processes inherit, a thread that wakes up does not preempt a running one.
# With 4 gloo ranks on 2 cores, it cuts 130 AllReduce steps from 1.1 s to 0.46 s.
with contextlib.suppress(AttributeError, OSError):  # Linux only
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))

gc.set_threshold(20_000)


def pytest_collection_finish() -> None:
    """Hide the imported modules and the collected tests from the garbage collector. They live until the end."""
    find(strategies.none(), lambda _: True)  # at its first use, Hypothesis asks the collector about its own objects
    gc.freeze()
    atexit.register(gc.unfreeze)  # otherwise triton reports its objects as leaks


@pytest.fixture(scope="module", autouse=True)
def few_objects() -> None:
    garbage.collect()


@pytest.fixture(scope="module")
def one_thread() -> Iterator[None]:
    """Give torch one thread, as a worker has. The number of threads changes the last bits of a gradient."""
    import torch

    before = torch.get_num_threads()
    torch.set_num_threads(1)
    yield
    torch.set_num_threads(before)
