"""Gives torch "cuda" or "mps" devices on a machine without a GPU. Their tensors hold real values.

    python tests/devices/stand_in cuda:2 torchrun --nproc-per-node=2 train.py   # any command, and its Python processes
    python tests/devices/stand_in mps python train.py                           # TYPE[:COUNT[:BYTES OF MEMORY]]

device.cpp replaces the device's allocator, hooks and kernels inside the process. Each kernel runs the CPU's
kernel on the same memory. So tensors are plain tensors, `device.type` is "cuda", and scripts need no change.
It needs g++ (15 s, once). It uses private parts of torch, so it needs the CUDA build of torch 2.16 on x86 Linux.

Works: autograd with its device threads, autocast, GradScaler, fused and foreach optimizers, generators, pinned memory,
events, DLPack, torch.save, DDP, FSDP2, Trainer, Accelerate, Lightning, and "nccl" groups, which gloo carries.

A `CUDAGraph` records the kernels between `capture_begin` and `capture_end`, with their addresses, scalars and generator
states. The capture changes no tensor and no generator, and what it allocates holds NaN until the first replay.

Fails as a GPU does:
- tensors or generators of different devices in one operation, `.numpy()`, and reading `data_ptr()` from the host;
- a non-blocking copy to the host has wrong values until the next sync, and one from pinned memory that changes raises;
- a CPU tensor in a pure NCCL group, a GPU tensor in gloo's send, the wrong GPU in a group; NCCL ignores tags;
- in a capture: a host sync, a copy with unpinned memory, and `manual_seed`; in a replay: memory that has been freed;
- on "mps": float64, and all collectives.

Counts: `counts()` has launches, host syncs, copied bytes, and live and peak memory. `sync_places` names the lines.
A launch is one operator, so a foreach call, a QR or a replay counts once. `modelled_ns` assumes 6 us or 1.3 TB/s each.

Does not show: a GPU's rounding or speed, races between streams, alignment faults, NCCL's own setup, hangs and
watchdog, the caching allocator and the graphs' pools, the ban on fork, or operators that MPS lacks. There is no cuDNN,
no flash attention and no extension such as bitsandbytes. torch.compile is switched off.
On "mps", views of parameters fail in inference mode. What still asks the driver fails
with "CUDA driver version is insufficient", which is always a gap in this package.
"""

import importlib.machinery
import os

from stand_in import modules, nccl
from stand_in.native import counts as counts
from stand_in.native import sync_places as sync_places
from stand_in.native import take_over_kernels

VARIABLE = "STAND_IN_DEVICE"
WITHOUT_COMPILERS = {"TORCH_DISABLE_NATIVE_JIT": "1", "TORCHDYNAMO_DISABLE": "1"}  # set these before importing torch


def install(kind="cuda", count=1, capacity=16 << 30):
    """Give this process `count` devices of type "cuda" or "mps". Call it before the first backward pass."""
    import torch

    take_over_kernels(torch, kind, count, capacity)
    modules.add_python_kernels(torch, kind.upper())
    modules.replace_device_module(torch, kind, count)
    if kind == "cuda":
        nccl.pretend(torch)


class AfterTorch:
    """An import hook that installs the device that VARIABLE names, as soon as torch is imported."""

    def find_spec(self, name, *_):
        if name != "torch" or not (wanted := os.environ.get(VARIABLE)):
            return None
        spec, (kind, *numbers) = importlib.machinery.PathFinder.find_spec(name), wanted.split(":")
        execute = spec.loader.exec_module
        spec.loader.exec_module = lambda module: (execute(module), install(kind, *map(int, numbers)))
        return spec
