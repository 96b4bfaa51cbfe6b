"""The counter of live bytes, on allocations of known size. It changes malloc's settings, so it gets a process."""

import io
import threading

import pytest
import torch
from memory.live_bytes import can_count, counting
from rank_pool import run_processes
from torch import nn

MB = 2**20


def megabytes(n):
    return torch.empty(n * MB, dtype=torch.uint8)


def in_a_thread():
    (thread := threading.Thread(target=megabytes, args=(3,))).start()
    thread.join()


def one_after_another():
    for n in (2, 5, 1):
        megabytes(n)


def known_allocations():
    """Return, for each case, the expected and the counted (live, peak) in MB."""
    if not can_count():
        return None
    freed = [bytearray(8000) for _ in range(2000)]
    del freed[:-1]  # This leaves 16 MB free inside the heap.
    torch.save(megabytes(4), saved := io.BytesIO())
    model = nn.Linear(1024, 1024, bias=False)
    cases = {
        "never written": (lambda: megabytes(8), 8, 8),
        "after a higher peak": (one_after_another, 0, 5),
        "many tensors": (lambda: [megabytes(1) for _ in range(4)], 4, 4),
        "views": (lambda: megabytes(2).chunk(8), 2, 2),
        "inside one operator": (lambda: torch.ones(MB // 2).logsumexp(0), 0, 4),
        "another thread": (in_a_thread, 0, 3),
        "bytes": (lambda: io.BytesIO(bytes(3 * MB)), 3, 3),
        "torch.load": (lambda: torch.load(saved) if saved.seek(0) == 0 else None, 4, 4),
        "DDP's buckets": (lambda: nn.parallel.DistributedDataParallel(model, init_sync=False), 4, 4),
    }
    results = {}
    for name, (allocate, *expected) in cases.items():
        allocate()
        with counting() as count:
            kept = allocate()
        results[name] = expected, [count.live / MB, count.peak / MB]
        del kept
    with counting() as count:
        kept = megabytes(2)
        megabytes(6)
        count.reset_peak()
        megabytes(1)
    results["a second phase"] = [len(kept) / MB, 3], [count.live / MB, count.peak / MB]
    return results


@pytest.mark.multiproc
def test_known_allocations_are_counted_to_a_few_pages():
    [results] = run_processes(known_allocations, 1, fresh=True)
    if results is None:
        pytest.skip("tensors are not allocated by glibc 2.33 or later")
    for name, (expected, counted) in results.items():
        assert counted == pytest.approx(expected, abs=0.04), name
