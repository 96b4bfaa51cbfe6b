"""A pytest plugin for tests that need more than `make test` installs. They skip with the command that installs it.

Mark such a test with `pytest.mark.needs("browser")`. A test that uses the fixture `minio` needs no mark.
"""

import platform
import shutil
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path

import pytest


def _can_build_stand_in():
    import torch

    is_known = version("torch").startswith("2.16.") and torch.version.cuda and platform.machine() == "x86_64"
    return is_known and shutil.which("g++")


NEEDS = {  # how to find it, and how to install it
    "browser": (lambda: shutil.which("chromium") or shutil.which("google-chrome"), "apt-get install chromium"),
    "dictionary": (Path("/usr/share/dictd/gcide.dict.dz").exists, "apt-get install dict-gcide"),
    "fashion_mnist": (
        Path("/usr/share/datasets/fashion-mnist/train-images-idx3-ubyte.gz").exists,
        "apt-get install dataset-fashion-mnist",
    ),
    "firewall": (lambda: shutil.which("ip") and shutil.which("nft"), "apt-get install iproute2 nftables"),
    "minio": (
        lambda: shutil.which("minio"),
        "micromamba create -p DIR -c conda-forge minio-server, and add DIR/bin to the PATH",
    ),
    "slurm": (lambda: shutil.which("sbatch"), "scripts/slurm_box start"),
    "stand_in": (_can_build_stand_in, "apt-get install g++, and the CUDA build of torch 2.16 on x86"),
    "trackio": (lambda: find_spec("trackio"), "pip install trackio, which needs glibc 2.39 or Rust"),
}


def needs_of(item):
    marked = [name for mark in item.iter_markers("needs") for name in mark.args]
    return [*marked, "minio"] if "minio" in item.fixturenames else marked


@pytest.hookimpl(tryfirst=True)  # before any fixture
def pytest_runtest_setup(item):
    for name in needs_of(item):
        is_there, command = NEEDS[name]
        if not is_there():
            pytest.skip(f"needs {name}: {command}")


@pytest.fixture(scope="session")
def minio():
    """Fixtures that start an S3 server ask for this one."""
