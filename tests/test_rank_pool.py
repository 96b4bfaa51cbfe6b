"""The tests' ranks are reused, but one case must not affect the next."""

import os
import threading

import pytest
import torch.distributed as dist
from rank_pool import run_processes

pytestmark = pytest.mark.multiproc


def fail_on_rank_1():
    assert dist.get_rank() != 1, "on purpose"
    dist.barrier()


def leave_a_thread():
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    return os.getpid()


def test_ranks_are_reused_unless_fresh_ones_are_requested():
    pids = run_processes(os.getpid, 2)
    assert run_processes(os.getpid, 2, fresh=True) != pids
    assert run_processes(os.getpid, 2) == pids


@pytest.mark.parametrize(
    ("function", "arguments", "report"), [(fail_on_rank_1, (), "on purpose"), (os._exit, (3,), "exit status 3")]
)
def test_a_failure_is_reported_and_the_ranks_are_replaced(function, arguments, report):
    pids = run_processes(os.getpid, 2)
    with pytest.raises(AssertionError, match=report):
        run_processes(function, 2, *arguments)
    assert run_processes(os.getpid, 2) != pids


def test_ranks_that_leave_a_thread_are_replaced():
    assert run_processes(leave_a_thread, 2) != run_processes(os.getpid, 2)
