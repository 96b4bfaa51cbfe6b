"""The lasting memory from which graphs read their parameters, and into which they write their gradients."""

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

import torch
from torch import Tensor

from distsgd.runner.data.dataset import Batch
from distsgd.runner.problems.problem import Problem
from distsgd.runner.simulator.gradients.backend import store
from distsgd.runner.simulator.gradients.graphs.probe import Form

ALIGNMENT = 128  # values. The fastest kernels need aligned tensors, and cuDNN chooses anew for each alignment
LARGE = 2**16  # values. Smaller parameters are copied together, because a kernel for each would take longer


class _Gathered(NamedTuple):
    """The small parameters of one dtype."""

    memory: Tensor  # (rows, width)
    sources: Tensor  # for each column, its place in an iterate
    columns: Tensor  # those that are no padding
    places: Tensor  # their sources


class Weights:
    """The parameters of some processes in the `forms` that kernels want, so that no graph has to convert them."""

    def __init__(self, problem: Problem, rows: int, forms: Sequence[Form]) -> None:
        self._large: list[tuple[Tensor, Tensor]] = []  # a parameter's tensor, and its view of an iterate
        self._small: list[_Gathered] = []
        views = problem.views(torch.empty(problem.dimension, device="meta"))
        small = defaultdict[torch.dtype, list[int]](list)
        tensors: dict[int, Tensor] = {}
        for at, (view, form) in enumerate(zip(views, forms, strict=True)):
            if view.numel() < LARGE:
                small[form.dtype].append(at)
            else:
                tensors[at] = _lasting(rows, view.shape, form, problem.device)
                self._large.append((tensors[at], view))
        for own in small.values():
            tensors |= zip(
                own, self._gathered([(views[at], forms[at]) for at in own], rows, problem.device), strict=True
            )
        self.tensors = [tensors[at] for at in range(len(views))]  # for each parameter, (rows, ...)

    def _gathered(self, parameters: list[tuple[Tensor, Form]], rows: int, device: torch.device) -> list[Tensor]:
        widths = [_padded(view.numel()) for view, _ in parameters]
        sources = torch.full((1, sum(widths)), -1)
        memory = torch.zeros(rows, sum(widths), dtype=parameters[0][1].dtype, device=device)
        tensors = []
        for (view, form), own, part in zip(parameters, sources.split(widths, 1), memory.split(widths, 1), strict=True):
            places = torch.arange(view.numel()).as_strided(view.shape, view.stride()) + view.storage_offset()
            _shaped(own, view.shape, form).copy_(places)
            tensors.append(_shaped(part, view.shape, form))
        columns = (sources[0] >= 0).nonzero()[:, 0]
        indices = sources[0].clamp(min=0), columns, sources[0, columns]
        self._small.append(_Gathered(memory, *(each.to(device) for each in indices)))
        return tensors

    def lend(self, problem: Problem, row: int) -> list[Tensor]:
        """Let a problem's model compute with a row, and return its tensors."""
        tensors = [each[row] for each in self.tensors]
        for parameter, tensor in zip(problem.parameters, tensors, strict=True):
            parameter.data = tensor
        return tensors

    def load(self, rows: slice, xs: Tensor) -> None:
        """Fill rows with the iterates `xs` (k, d)."""
        for each in self._small:
            each.memory[rows].copy_(xs.index_select(1, each.sources))
        for tensor, view in self._large:
            tensor[rows].copy_(_part(xs, view))

    def unload(self, rows: slice, out: Tensor, scale: Tensor | None) -> None:
        """Write rows to `out` (k, d) as vectors, or with `scale` (k,) add that multiple of each."""
        for each in self._small:
            values = each.memory[rows].index_select(1, each.columns)
            if scale is None:
                out.index_copy_(1, each.places, values.to(out.dtype))
            else:
                out.index_add_(1, each.places, values * scale[:, None])
        for tensor, view in self._large:
            store(tensor[rows], _part(out, view), scale)


def batch_memory(problem: Problem, rows: int, like: Batch) -> list[Tensor]:
    """Return memory for the inputs and targets of some processes, with the layout that the problem gives them."""
    inputs, targets = like
    is_last = problem.images_last and inputs.dim() == 4 and inputs.shape[1] > 1 and inputs.shape[2:] != (1, 1)
    forms = Form(inputs.dtype, is_last), Form(targets.dtype, False)
    return [_lasting(rows, each.shape, form, problem.device) for each, form in zip(like, forms, strict=True)]


def _lasting(rows: int, shape: torch.Size, form: Form, device: torch.device) -> Tensor:
    return _shaped(torch.zeros(rows, _padded(shape.numel()), dtype=form.dtype, device=device), shape, form)


def _padded(size: int) -> int:
    return -(-size // ALIGNMENT) * ALIGNMENT


def _shaped(memory: Tensor, shape: torch.Size, form: Form) -> Tensor:
    order = torch.channels_last if form.channels_last else torch.contiguous_format
    strides = torch.empty(shape, device="meta", memory_format=order).stride()
    return memory.as_strided((len(memory), *shape), (memory.stride(0), *strides))


def _part(xs: Tensor, view: Tensor) -> Tensor:
    """Return one parameter of each row of `xs`."""
    start = xs.storage_offset() + view.storage_offset()
    return xs.as_strided((len(xs), *view.shape), (xs.stride(0), *view.stride()), start)
