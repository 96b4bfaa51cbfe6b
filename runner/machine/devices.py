"""Checks that torch can compute on a GPU, and copies to it without making the host wait."""

import re

import torch
from torch import Tensor

OLDER_BUILD = "pip install --force-reinstall torch torchvision --index-url https://download.pytorch.org/whl/cu126"
OLDEST = (5, 0)  # the compute capability with which that build begins


def without_kernels(gpu: int) -> tuple[str, str] | None:
    """Return the problem and its remedy, if this torch has no kernels for a GPU."""
    builds = re.findall(r"\b(sm|compute)_(\d+)(\d)(a?)", " ".join(torch.cuda.get_arch_list()))
    if not builds:  # AMD's GPUs have other names
        return None
    has, built = torch.cuda.get_device_capability(gpu), []
    for kind, major, minor, only in builds:
        built.append(made_for := (int(major), int(minor)))
        # A binary runs on later GPUs of its generation, and the driver compiles `compute` code for all later ones.
        if has == made_for or (has > made_for and not only and (kind == "compute" or has[0] == made_for[0])):
            return None
    problem = f"torch {torch.__version__} has no kernels for {torch.cuda.get_device_name(gpu)}"
    problem += f" (compute capability {has[0]}.{has[1]})"
    if has < OLDEST:
        return problem, "no build of it has any; use other GPUs, or device=cpu"
    if has < min(built):
        return problem, f"install the build for CUDA 12.6: {OLDER_BUILD}"
    return problem, "install the newest build, for CUDA 13: pip install -U --force-reinstall torch torchvision"


def on_device(x: Tensor, device: torch.device) -> Tensor:
    """Return x on the device. A copy from ordinary host memory would wait for all queued kernels, so x is pinned."""
    if device.type == "cuda" and x.is_cpu and torch.cuda.is_available():
        x = x.pin_memory()
    return x.to(device, non_blocking=device.type != "cpu")
