"""Count the bytes that a process holds, and their peak.

    with counting() as count:
        x = torch.empty(1_000_000)
        del x
    count.peak  # 4 MB

glibc maps large blocks one by one, and records the largest total that it has mapped. We lower its idea of "large" to
16 kB and read that record. So the count covers every thread, C++ and Python (tensors, DDP's buckets, gloo's buffers,
bytes), even memory that is never written to. Blocks are rounded up to whole pages, and smaller ones are left out.

- Create everything that is to be counted inside the block, and free nothing large that was created before it.
- Run the code once beforehand, because libraries allocate buffers on first use.
- Use a new process (`run_processes(..., fresh=True)`). Memory that other threads freed earlier is reused unseen.
"""

import contextlib
import ctypes
import functools
import gc
import re
from collections.abc import Iterator

SMALLEST_BYTES = 16 * 1024
M_TRIM_THRESHOLD, M_TOP_PAD, M_MMAP_THRESHOLD, M_MMAP_MAX = -1, -2, -3, -4  # from malloc.h


class _Totals(ctypes.Structure):
    """glibc's `struct mallinfo2`. Its fifth field, `hblkhd`, is the number of mapped bytes."""

    _fields_ = (("before", ctypes.c_size_t * 4), ("mapped", ctypes.c_size_t), ("after", ctypes.c_size_t * 5))


class Count:
    """The bytes allocated since the count began: `live` now, and `peak` at most. Both stop when the count ends."""

    def __init__(self) -> None:
        self._blocks: list[int] = []
        self._ended: tuple[int, int] | None = None
        self._zero = _mapped()
        self.reset_peak()

    @property
    def live(self) -> int:
        return self._ended[0] if self._ended else _mapped() - self._zero

    @property
    def peak(self) -> int:
        return self._ended[1] if self._ended else _most_mapped() - self._zero

    def reset_peak(self) -> None:
        """Lower `peak` to `live`, to measure the next phase. Other threads should be idle meanwhile."""
        live = self.live
        self._blocks += _plug_free_memory()
        # glibc's record cannot be lowered. So map memory that is never touched, until the total reaches the record.
        while (missing := _most_mapped() - _mapped()) > 0:
            self._blocks.append(_libc().malloc(min(max(missing, SMALLEST_BYTES), 2**30)))
        self._zero = _mapped() - live

    def end(self) -> None:
        self._ended = self.live, self.peak
        for block in self._blocks:
            _libc().free(block)


@contextlib.contextmanager
def counting() -> Iterator[Count]:
    """Count the bytes allocated inside the block. Counts cannot be nested: use `reset_peak` for phases."""
    settings = {M_MMAP_THRESHOLD: SMALLEST_BYTES, M_MMAP_MAX: 2**30, M_TOP_PAD: 0, M_TRIM_THRESHOLD: 0}
    for setting, value in settings.items():
        _libc().mallopt(setting, value)
    gc.collect()
    count = Count()
    try:
        yield count
    finally:
        count.end()


def can_count() -> bool:
    """Say whether tensors can be counted here. That takes glibc 2.33 or later, and a torch that allocates with it."""
    import torch

    if not hasattr(ctypes.CDLL(None), "mallinfo2"):
        return False
    with counting() as count:
        torch.empty(2**20, dtype=torch.uint8)
    return 2**20 <= count.peak < 2**21


def _plug_free_memory() -> list[int]:
    """Occupy the heap's free blocks, which malloc would otherwise hand out before it maps anything."""
    _libc().malloc_trim(0)
    plugs, size = [], 2**26
    while size >= SMALLEST_BYTES:
        block = _libc().malloc(size)
        if ctypes.c_size_t.from_address(block - ctypes.sizeof(ctypes.c_size_t)).value & 2:  # the header's IS_MMAPPED
            _libc().free(block)
            size //= 2
        else:
            plugs.append(block)
    return plugs


def _mapped() -> int:
    return int(_libc().mallinfo2().mapped)


def _most_mapped() -> int:
    """Return the most bytes ever mapped. Only `malloc_stats` tells, and it prints to C's `stderr`."""
    libc, text, length = _libc(), ctypes.c_char_p(), ctypes.c_size_t()
    stderr = ctypes.c_void_p.in_dll(libc, "stderr")
    file = libc.open_memstream(ctypes.byref(text), ctypes.byref(length))
    original, stderr.value = stderr.value, file
    libc.malloc_stats()
    stderr.value = original
    libc.fclose(ctypes.c_void_p(file))
    [most] = re.findall(rb"max mmap bytes *= *(\d+)", text.value or b"")
    libc.free(text)
    return int(most)


@functools.cache
def _libc() -> ctypes.PyDLL:
    libc = ctypes.PyDLL(None)  # Its calls keep the GIL, so no other Python thread runs in between.
    libc.malloc.argtypes, libc.malloc.restype = [ctypes.c_size_t], ctypes.c_void_p
    libc.free.argtypes, libc.free.restype = [ctypes.c_void_p], None
    libc.open_memstream.restype = ctypes.c_void_p
    libc.mallinfo2.restype = _Totals
    return libc
