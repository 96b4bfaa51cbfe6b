"""Compiles and loads device.cpp, hands it torch's kernels, and reads its counters."""

import collections
import contextlib
import ctypes
import hashlib
import importlib.util
import os
import subprocess
import sys
from functools import cache
from pathlib import Path

COUNTERS = [
    "launches",
    "syncs",
    "touched",
    "to_host",
    "to_device",
    "pageable",
    "modelled_ns",
    "live",
    "peak",
    "pinned",
    "capacity",
]
FREE, WAITS, MAY_MIX, COPY, SET, NOTHING, MASKS, COLLECTIVE = (1 << bit for bit in range(8))
KINDS = {
    **dict.fromkeys(["empty", "empty_strided", "resize_", "view", "as_strided", "_reshape_alias", "unfold"], FREE),
    **dict.fromkeys(["view_as_real", "view_as_complex", "is_set_to"], FREE | MAY_MIX),
    **dict.fromkeys(["_local_scalar_dense", "nonzero", "equal", "masked_select", "_unique2", "bincount"], WAITS),
    **dict.fromkeys(("index", "_index_put_impl_"), MASKS),
    "copy_": COPY,
    "set_": SET,
    "record_stream": NOTHING,
}
ALSO = [
    "copy_",
    "convolution",
    "convolution_backward",
    "record_stream",
    "ldexp.Tensor",
    "ldexp_",
    "ldexp.out",
    "_fused_rms_norm",
]
VIEWS = ["view", "as_strided", "_reshape_alias", "unfold", "view_as_real", "view_as_complex"]


def built():
    """Compile the C++ half once for each torch. This does not import torch."""
    root, source = Path(importlib.util.find_spec("torch").origin).parent, Path(__file__).with_name("device.cpp")
    label = hashlib.sha256(source.read_bytes() + (root / "version.py").read_bytes()).hexdigest()[:12]
    path = Path(os.environ.get("XDG_CACHE_HOME", "~/.cache")).expanduser() / "distsgd-stand-in" / f"{label}.so"
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        options = ["-std=c++20", "-O1", "-shared", "-fPIC", "-w", "-lc10", "-ltorch_cpu", "-o"]
        draft = path.with_suffix(f".{os.getpid()}")  # several processes may compile at once
        subprocess.run(["g++", source, f"-I{root}/include", f"-L{root}/lib", *options, draft], check=True)
        draft.replace(path)
    return path


@cache
def library():
    return ctypes.CDLL(str(built()))


def take_over_kernels(torch, kind, count, capacity):
    set_counter("capacity", capacity)
    library().install(kind == "mps", count)
    has = torch._C._dispatch_has_kernel_for_dispatch_key
    for name in torch._C._dispatch_get_all_op_names():
        space, _, short = name.partition("::")
        if kind == "cuda" and short in VIEWS:  # torch's own kernels need no driver
            continue
        if space == "c10d" and has(name, kind.upper()):
            library().take_over(b"c10d", short.encode(), COLLECTIVE | FREE)
        elif space == "aten" and (has(name, "CUDA") or short in ALSO):
            operator = short.split(".")[0]
            if operator != "set_" or short.endswith("Storage_storage_offset"):
                library().take_over(b"aten", short.encode(), KINDS.get(operator, 0))


def _counters():
    return (ctypes.c_int64 * len(COUNTERS)).in_dll(library(), "counters")


def counts():
    return collections.Counter(dict(zip(COUNTERS, _counters(), strict=True)))


def set_counter(name, value):
    _counters()[COUNTERS.index(name)] = value


@contextlib.contextmanager
def sync_places(is_wanted):
    """Count the host's waits by the innermost line whose file `is_wanted`."""
    places = collections.Counter()

    @ctypes.CFUNCTYPE(None)
    def note():
        frame = sys._getframe().f_back
        while frame and not is_wanted(frame.f_code.co_filename):
            frame = frame.f_back
        places[frame and f"{'/'.join(Path(frame.f_code.co_filename).parts[-2:])}:{frame.f_lineno}"] += 1

    hook = ctypes.c_void_p.in_dll(library(), "on_sync")
    hook.value = ctypes.cast(note, ctypes.c_void_p).value
    try:
        yield places
    finally:
        hook.value = None
