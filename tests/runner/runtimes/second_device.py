"""Fakes a second device with a tensor subclass that refuses to mix with ordinary tensors.

What is `There` says that it is on `DEVICE`. Calls that would fail between a GPU and the host fail here too, and what
leaves a process must be where its backend can fetch it. The memory is the host's, so all numbers are too.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import Any
from unittest import mock

import torch
import torch.distributed as dist
from torch import Tensor
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_leaves, tree_map_only

from distsgd.runner.problem import Problem

CPU, DEVICE = torch.device("cpu"), torch.device("privateuseone", 0)
OF_DEVICE, OF_IS_CPU = Tensor.device.__get__, Tensor.is_cpu.__get__
ANY_INDEX = (Tensor.__getitem__, Tensor.__setitem__)  # a GPU tensor accepts indices on the host


class There(Tensor):
    """A tensor on the second device."""


def there(x: Tensor) -> Tensor:
    with torch._C.DisableTorchFunction():
        return x if isinstance(x, There) else x.detach().clone().as_subclass(There)


def here(x: Tensor) -> Tensor:
    with torch._C.DisableTorchFunction():
        return x.detach().clone().as_subclass(Tensor) if isinstance(x, There) else x


def on_host(argument: Any) -> Any:
    return CPU if isinstance(argument, torch.device) and argument == DEVICE else argument


class SecondDevice(TorchFunctionMode):
    """Fakes the second device in the thread that enters this mode."""

    def __torch_function__(self, function: Any, types: Any, arguments: Any = (), more: Any = None) -> Any:
        with torch._C.DisableTorchFunction():
            if function == OF_DEVICE and isinstance(arguments[0], There):
                return DEVICE
            if function == OF_IS_CPU and isinstance(arguments[0], There):
                return False
            if function in (Tensor.__repr__, Tensor.as_subclass):
                return function(*arguments, **(more or {}))
            return self._done(function, arguments, more or {})

    def _done(self, function: Any, arguments: tuple[Any, ...], more: dict[str, Any]) -> Any:
        given = [each for each in tree_leaves((arguments, more)) if isinstance(each, Tensor)]
        is_there = any(isinstance(each, There) for each in given)
        named = [each for each in (*arguments, more.get("device")) if isinstance(each, torch.device | str)]
        if function is Tensor.cpu:
            named = ["cpu"]
        if function in (Tensor.to, Tensor.cpu):
            goes_there = DEVICE in named or (is_there and not named)
        else:
            strays = [each for each in given if not isinstance(each, There) and each.dim() > 0]
            if is_there and strays and function not in ANY_INDEX:
                raise RuntimeError(f"{function.__name__}: tensors on {DEVICE} and on the host")
            goes_there = is_there or DEVICE in named
        more = {name: on_host(value) for name, value in more.items()}
        result = function(*map(on_host, arguments), **more)
        if function in (Tensor.to, Tensor.cpu) and goes_there != is_there and result is arguments[0]:
            result = result.clone()  # between devices nothing is shared

        def placed(tensor: Tensor) -> Tensor:
            if isinstance(tensor, There) == goes_there:
                return tensor
            return tensor.as_subclass(There if goes_there else Tensor)

        return result if isinstance(result, torch.Size) else tree_map_only(Tensor, placed, result)


class ProblemThere(Problem):
    """Computes on the host what it is asked for on the second device."""

    def __init__(self, *arguments: Any, **more: Any) -> None:
        super().__init__(*arguments, **more)
        self.x0, self.device = there(self.x0), DEVICE

    def gradient(self, x: Tensor, batch: Any, *arguments: Any) -> tuple[Tensor, Tensor]:
        assert isinstance(x, There), "an iterate has left its device"
        with torch._C.DisableTorchFunction():
            loss, g = super().gradient(here(x), tuple(map(here, batch)), *arguments)
        return there(loss), there(g)


def watched(method: Callable[..., Any], of_host_alone: bool) -> Callable[..., Any]:
    """Wrap a process group's method to check that the backend can read its tensors."""

    def call(group: Any, *arguments: Any, **more: Any) -> Any:
        places = {isinstance(each, There) for each in tree_leaves(arguments) if isinstance(each, Tensor)}
        assert len(places) < 2, f"{method.__name__}: one message from two devices"
        assert not (of_host_alone and True in places), f"{method.__name__}: gloo moves the host's memory"
        return method(group, *arguments, **more)

    return call


MESSAGES: Sequence[str] = ("send", "recv", "recv_anysource", "allreduce", "allgather", "_allgather_base", "broadcast")


def on_second_device(call: Callable[..., Any], *arguments: Any, host_staged: bool) -> Any:
    """Return the result of a call during which all problems are on the second device.

    Args:
        host_staged: messages go through the host's memory, as with gloo; else they leave from the device, as with NCCL.
    """
    run = threading.Thread.run

    def run_there(thread: threading.Thread) -> None:
        with SecondDevice():
            run(thread)

    with ExitStack() as stack:
        stack.enter_context(mock.patch("distsgd.runner.problem.Problem", ProblemThere))
        stack.enter_context(mock.patch.object(threading.Thread, "run", run_there))
        for name in MESSAGES:
            method = watched(getattr(dist.ProcessGroup, name), host_staged)
            stack.enter_context(mock.patch.object(dist.ProcessGroup, name, method))
        backend_for = dist.ProcessGroup._get_backend
        stack.enter_context(
            mock.patch.object(dist.ProcessGroup, "_get_backend", lambda group, _: backend_for(group, CPU))
        )
        stack.enter_context(SecondDevice())
        return tree_map_only(Tensor, here, call(*arguments))
