"""Helpers for compressing 16-bit and complex vectors. They leave float32 and float64 vectors as they are."""

from __future__ import annotations

import torch
from torch import Tensor

SHORT = (torch.float16, torch.bfloat16)


def widened(x: Tensor) -> Tensor:
    """Return a 16-bit tensor in float32."""
    return x.float() if x.dtype in SHORT else x


def narrowed(x: Tensor, dtype: torch.dtype) -> Tensor:
    """Convert x to `dtype`. Finite values beyond the range of float16 become its largest value, not infinity."""
    if dtype == torch.float16 != x.dtype:
        x, largest = widened(x), torch.finfo(dtype).max
        x = torch.where(x.isinf(), x, x.clamp(-largest, largest))
    return x.to(dtype)


def sum_type(dtype: torch.dtype) -> torch.dtype:
    """Return the type in which to send sums of many values. bfloat16 is as small as float16, and does not overflow."""
    return torch.bfloat16 if dtype in SHORT else dtype


def plus(x: Tensor, error: Tensor | None, decay: float = 1) -> Tensor:
    """Add the compression error of earlier messages to x, without overflow in float16."""
    if error is None:
        return x
    return narrowed(x.float() + decay * error, x.dtype) if x.dtype == torch.float16 else x.add(error, alpha=decay)


def as_real(rows: Tensor) -> Tensor:
    """Return complex rows (r, n) as real ones (r, 2 n)."""
    return torch.view_as_real(rows).flatten(1) if rows.is_complex() else rows


def in_type_of(like: Tensor, rows: Tensor) -> Tensor:
    """Undo `as_real` and `widened`: return real rows in the type of `like`."""
    rows = narrowed(rows, like.real.dtype)
    return torch.complex(rows[:, ::2], rows[:, 1::2]) if like.is_complex() else rows
