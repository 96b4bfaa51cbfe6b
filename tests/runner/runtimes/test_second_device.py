"""Every method gives the same numbers on a second device, and never mixes tensors of two devices."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
import torch
from harness import SMALL, configure, run_processes, trajectory
from second_device import on_second_device

from distsgd.runner.config import conf_dir
from distsgd.runner.schema import Config

pytestmark = pytest.mark.multiproc

METHODS = sorted(path.stem for path in (conf_dir() / "algorithm").glob("*.yaml"))
COMPRESSED = [
    *(("allreduce", f"compression={name}") for name in ("int8", "top_k", "power_sgd")),
    *(("choco", f"compression={name}") for name in ("sign", "random_k")),
    ("diloco", "compression=int4"),
]

ASYNCHRONOUS = [name for name in METHODS if "\nbudget:" in (conf_dir() / f"algorithm/{name}.yaml").read_text()]


def small(method: str, *typed: str) -> Config:
    config = configure(f"algorithm={method}", *SMALL, "nodes=2", "launcher=local", "steps=9", *typed)
    for node in (config["algorithm"], config["algorithm"].get("base")):
        if node and "merge" in node:
            node["merge"] = "exact"  # independent of this machine's timing
    return config


def iterates(config: Config) -> torch.Tensor:
    return trajectory(config)["iterates"]


def in_places(configs: list[Config], host_staged: list[bool]) -> list[list[torch.Tensor]]:
    """Run each configuration on the host, and on a second device with and without staging through the host."""

    def there(config: Config, staged: bool) -> torch.Tensor:
        return on_second_device(iterates, config if staged else {**config, "backend": "nccl"}, host_staged=staged)

    return [[iterates(config), *(there(config, staged) for staged in host_staged)] for config in configs]


def agree(configs: list[Config], processes: int = 2, host_staged: Sequence[bool] = (True, False)) -> None:
    for results in run_processes(in_places, processes, configs, [*host_staged]):
        for config, (host, *others) in zip(configs, results, strict=True):
            assert all(torch.equal(host, other) for other in others), config["algorithm"]


@pytest.mark.slow
def test_synchronous_methods():
    agree([small(name) for name in METHODS if name not in ASYNCHRONOUS], host_staged=[False])


@pytest.mark.slow
def test_compressed_messages():
    agree([small(*typed) for typed in COMPRESSED])


@pytest.mark.slow
def test_workers_of_two_gpus():
    agree([small(method, "gpus_per_node=2") for method in ("sgp", "diloco", "allreduce")], 4)


def of_one_worker(configs: list[Config]) -> list[torch.Tensor]:
    return [on_second_device(iterates, config, host_staged=True) for config in configs]


@pytest.mark.slow
def test_asynchronous_methods():
    by_processes: dict[int, list[Config]] = {}
    for name in ASYNCHRONOUS:
        config = small(name, "algorithm.budget=equal")  # or one worker may take all mini-batches
        assert config.asynchronous
        by_processes.setdefault(config.processes, []).append(config)
    assert by_processes
    for processes, configs in by_processes.items():
        for results in run_processes(of_one_worker, processes, configs):
            assert all(len(x) > 0 and x.isfinite().all() for x in results)
