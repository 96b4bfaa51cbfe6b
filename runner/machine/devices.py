"""Checks that torch can compute on a GPU, and copies to it without making the host wait."""

import platform
import re

import torch
from torch import Tensor

INSTALL = "pip install --force-reinstall torch torchvision --index-url https://download.pytorch.org/whl/cu"
OLDER_BUILD = f"{INSTALL}126"


def without_kernels(gpu: int) -> tuple[str, str] | None:
    """Return the problem and its remedy, if this torch has no kernels for a GPU."""
    names = " ".join(torch.cuda.get_arch_list())
    if "gfx" in names:
        return _without_amd_kernels(gpu, names)
    if not (kernels := re.findall(r"\b(sm|compute)_(\d+)(a?)", names)):
        return None
    major, minor = torch.cuda.get_device_capability(gpu)
    has = 10 * major + minor  # as in torch's tables
    for kind, number, only in kernels:
        # The driver compiles `compute` code for all later GPUs.
        fits = has >= int(number) if kind == "compute" else _runs(int(number), has, torch.version.cuda)
        if has == int(number) or (fits and not only):
            return None
    problem = f"{_problem(gpu)} (compute capability {major}.{minor})"
    host = "aarch64" if platform.machine() == "aarch64" else "x86_64"
    for cuda, by_host in torch.cuda.PYTORCH_RELEASES_CODE_CC.items():
        if any(_runs(made_for, has, cuda) for made_for in by_host.get(host, ())):
            return problem, f"install the build for CUDA {cuda}: {INSTALL}{cuda.replace('.', '')}"
    return problem, "no published build of it has any; use other GPUs, a torch that is built for these, or device=cpu"


def _runs(made_for: int, has: int, cuda: str | None) -> bool:
    """A binary runs on later GPUs of its generation, but on Jetsons only since CUDA 13.2."""
    is_unified = cuda and tuple(map(int, cuda.split("."))) >= (13, 2)
    table = torch.cuda.DEVICE_REQUIREMENT_POST_JETSON_SBSA_UNIFICATION if is_unified else torch.cuda.DEVICE_REQUIREMENT
    return has in table.get(made_for, range(made_for, made_for // 10 * 10 + 10))


def _without_amd_kernels(gpu: int, names: str) -> tuple[str, str] | None:
    has = torch.cuda.get_device_properties(gpu).gcnArchName.partition(":")[0]  # as in gfx90a:sramecc+:xnack-
    if has in re.findall(r"gfx\w+", names) or "generic" in names:  # generic kernels serve whole families
        return None
    return f"{_problem(gpu)} ({has})", f"install a ROCm build of torch for {has}, or use other GPUs, or device=cpu"


def _problem(gpu: int) -> str:
    return f"torch {torch.__version__} has no kernels for {torch.cuda.get_device_name(gpu)}"


def on_device(x: Tensor, device: torch.device) -> Tensor:
    """Return x on the device. A copy from ordinary host memory would wait for all queued kernels, so x is pinned."""
    if device.type == "cuda" and x.is_cpu and torch.cuda.is_available():
        x = x.pin_memory()
    return x.to(device, non_blocking=device.type != "cpu")
