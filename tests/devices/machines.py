"""Runs a function on several processes, each with a stand-in for its GPU or with none. They serve the next test too."""

import multiprocessing
import os
import tempfile
import warnings
from concurrent.futures import FIRST_EXCEPTION, ProcessPoolExecutor, wait
from datetime import timedelta
from typing import NamedTuple

import stand_in


class Machine(NamedTuple):
    rank: int
    workers: int
    device: str
    folder: str  # shared by all
    backend: str | None  # None: there is no process group, and the workers are elastic

    @property
    def team(self):
        """The arguments of DistributedOptimizer that connect it to the others."""
        elastic = {"elastic": f"{self.folder}/team", "rank": self.rank, "workers": self.workers}
        return {"timeout_s": 60} | ({} if self.backend else elastic)


class Machines:
    def __init__(self):
        self._processes = {}

    def run(self, function, devices, *arguments, backend=None):
        """Call `function(machine, *arguments)` on one process for each of the devices. Return the results by rank."""
        with tempfile.TemporaryDirectory() as folder:
            calls = []
            for rank, device in enumerate(devices):
                machine = Machine(rank, len(devices), device, folder, backend)
                process = self._process(device, devices[:rank].count(device))
                calls.append(process.submit(_call, function, machine, arguments))
            for call in wait(calls, return_when=FIRST_EXCEPTION).done:
                if error := call.exception():
                    self.close()  # the others may wait for the one that has failed
                    raise error
            return [call.result() for call in calls]

    def close(self):
        for pool in self._processes.values():
            for process in [*pool._processes.values()]:
                process.kill()
            pool.shutdown()
        self._processes = {}

    def _process(self, device, number):
        if (device, number) not in self._processes:
            context = multiprocessing.get_context("spawn")  # a fork would have imported torch already
            self._processes[device, number] = ProcessPoolExecutor(1, context, _start, (device,))
        return self._processes[device, number]


def _start(device):
    os.environ.update(stand_in.WITHOUT_COMPILERS, GLOO_SOCKET_IFNAME="lo", OMP_NUM_THREADS="1")
    if device != "cpu":
        stand_in.install(device)


def _call(function, machine, arguments):
    import torch.distributed as dist

    if machine.backend:
        place = {"init_method": f"file://{machine.folder}/store", "rank": machine.rank, "world_size": machine.workers}
        dist.init_process_group(machine.backend, timeout=timedelta(seconds=60), **place)
    with warnings.catch_warnings(action="error", category=UserWarning):
        result = function(machine, *arguments)
    if machine.backend:
        dist.destroy_process_group()
    return result
