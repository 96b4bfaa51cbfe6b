"""Pretends that some of the host's memory is a GPU's, and counts how much of it is in use.

`second_device` marks tensors, so its models compute on the host. This marks storages. The mark then also reaches
parameters, gradients, DDP's buckets and optimizers, so a whole training loop can run on the device.
"""

import threading
import weakref
from contextlib import ExitStack, contextmanager
from unittest import mock

import torch
import torch.distributed as dist
from second_device import CPU, DEVICE, on_host
from torch import Tensor
from torch.overrides import TorchFunctionMode
from torch.utils._python_dispatch import TorchDispatchMode

from distsgd.own_loop import flat_model

aten = torch.ops.aten
MAY_MIX = {aten.copy_, aten.is_set_to, aten.set_, aten.index, aten.index_put_}
UNCHANGED = (torch.device, torch._C._nn._parse_to)


def is_there(x):
    return getattr(x.untyped_storage(), "is_there", False)


def tensors_in(*values):
    found = []  # torch's `tree_leaves` would take longer than the operation itself
    for value in values:
        if isinstance(value, Tensor):
            found.append(value)
        elif isinstance(value, (list, tuple, dict)):
            found += tensors_in(*(value.values() if isinstance(value, dict) else value))
    return found


class Gpu:
    """`live` and `peak` count the bytes on the device, and `pinned` all pinned bytes that were asked for."""

    def __init__(self):
        self.live = self.peak = self.pinned = 0

    def allocate(self, storage):
        storage.is_there = True
        self.add(storage.nbytes())
        weakref.finalize(storage, self.add, -storage.nbytes())

    def add(self, nbytes):
        self.live += nbytes
        self.peak = max(self.peak, self.live)


class Kernels(TorchDispatchMode):
    """Refuses to mix devices, and marks the results."""

    def __init__(self, gpu):
        super().__init__()
        self.gpu = gpu
        self.target = None  # whether the running call has asked for the device; None if it names none
        self.near = True  # whether it has an argument there. Outside any call, only DDP allocates.

    def __torch_dispatch__(self, function, types, arguments=(), options=None):
        with torch._C.DisableTorchFunction():
            given = [] if function is aten.lift_fresh.default else tensors_in(arguments, options)  # torch.tensor()
            places = {is_there(each) for each in given if each.dim() > 0 and each.numel()}
            if len(places) == 2 and function.overloadpacket not in MAY_MIX:
                raise RuntimeError(f"{function}: tensors on {DEVICE} and on the host")
            result = function(*arguments, **options or {})
            goes_there = any(map(is_there, given)) if given else self.near
            if goes_there if self.target is None else self.target:
                old = {id(each.untyped_storage()) for each in given}
                for each in tensors_in(result):
                    if id(each.untyped_storage()) not in old and not is_there(each):
                        self.gpu.allocate(each.untyped_storage())
            return result


class Calls(TorchFunctionMode):
    """Answers questions about devices and pinned memory, and tells the kernels where a result belongs."""

    def __init__(self, kernels):
        super().__init__()
        self.kernels = kernels

    def __torch_function__(self, function, types, arguments=(), options=None):
        options, kernels = dict(options or {}), self.kernels
        if function in UNCHANGED:
            return function(*arguments, **options)
        if function == Tensor.device.__get__:
            return DEVICE if is_there(arguments[0]) else function(*arguments)
        if function == Tensor.is_cpu.__get__:
            return not is_there(arguments[0])
        if function is Tensor.is_pinned:
            return getattr(arguments[0].untyped_storage(), "was_pinned", False)
        assert function is not Tensor.numpy or not is_there(arguments[0]), "numpy needs the host's memory"
        named = options.get("device")
        if function is Tensor.cpu:
            function, arguments = Tensor.to, (*arguments, CPU)
        if function is Tensor.to and len(arguments) > 1 and not isinstance(other := arguments[1], torch.dtype):
            named = (DEVICE if is_there(other) else CPU) if isinstance(other, Tensor) else other
        target = None if named is None else torch.device(named).type == DEVICE.type
        pins, before = options.pop("pin_memory", False), (kernels.target, kernels.near)
        assert not (pins and target), "only the host's memory can be pinned"
        kernels.target, kernels.near = target, any(map(is_there, tensors_in(arguments, options)))
        try:
            result = function(*map(on_host, arguments), **{name: on_host(each) for name, each in options.items()})
            if function is Tensor.to and target is not None and is_there(result) != target:
                result = result.clone()
        finally:
            kernels.target, kernels.near = before
        if pins:
            result.untyped_storage().was_pinned = True
            kernels.gpu.pinned += result.nbytes
        return result


@contextmanager
def pretended_gpu():
    """Make `DEVICE` usable in all threads, and yield its `Gpu`."""
    gpu, run, alias, backend_for = Gpu(), threading.Thread.run, flat_model._alias, dist.ProcessGroup._get_backend

    def run_there(thread):
        with Kernels(gpu) as kernels, Calls(kernels):
            run(thread)

    def marked_alias(x):
        other = alias(x)
        other.untyped_storage().is_there = is_there(x)
        return other

    with ExitStack() as stack:
        stack.enter_context(mock.patch.object(threading.Thread, "run", run_there))
        stack.enter_context(mock.patch.object(flat_model, "_alias", marked_alias))
        stack.enter_context(mock.patch.object(dist.ProcessGroup, "_get_backend", lambda one, _: backend_for(one, CPU)))
        stack.enter_context(Calls(stack.enter_context(Kernels(gpu))))
        yield gpu
