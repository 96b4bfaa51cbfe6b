"""Processes for memory tests. Other tests must not reuse them, because measuring changes malloc's settings."""

from contextlib import closing, contextmanager

import pytest
from memory.live_bytes import can_count
from rank_pool import Pool


@contextmanager
def counting_ranks(size, warm_up, *arguments):
    with closing(Pool(size)) as pool:
        if not all(pool.run(can_count, ())):
            pytest.skip("tensors are not allocated by glibc 2.33 or later")
        pool.run(warm_up, arguments)
        yield pool
