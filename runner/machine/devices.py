"""Copies between the host and a GPU that do not make the host wait for the GPU."""

import torch
from torch import Tensor


def on_device(x: Tensor, device: torch.device) -> Tensor:
    """Return x on the device. A copy from ordinary host memory would wait for all queued kernels, so x is pinned."""
    if device.type == "cuda" and x.is_cpu and torch.cuda.is_available():
        x = x.pin_memory()
    return x.to(device, non_blocking=device.type != "cpu")
