"""What differs between kinds of device."""

import torch
from torch import Tensor

WITHOUT_FLOAT64 = {"mps"}


def widest(x: Tensor) -> Tensor:
    """Return real x in float64, or in float32 if its device has nothing wider."""
    return x.float() if x.device.type in WITHOUT_FLOAT64 else x.double()


def in_float64(x: Tensor) -> Tensor:
    """Return x in float64 or complex128. It moves to the host if its device lacks these."""
    return (x.cpu() if x.device.type in WITHOUT_FLOAT64 else x).to(torch.promote_types(x.dtype, torch.float64))


def divide(x: Tensor, count: int) -> Tensor:
    """Divide x in place, with the same bits on every device. Given a plain number, CUDA multiplies by its inverse."""
    return x.div_(torch.full((), count, device=x.device))


def is_accelerator(device: torch.device) -> bool:
    """Return whether this is a GPU of any make: it works behind the host, and has its own random generator."""
    if device.type == "cpu":
        return False
    found = torch.accelerator.current_accelerator()
    return found is not None and found.type == device.type
