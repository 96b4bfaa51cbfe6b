"""Runs a program alone, with DDP, or on two machines. Each run has the folder WORK/PROGRAM/WAY."""

import importlib.metadata
import os
import secrets
import shlex
import shutil
import sys
from dataclasses import dataclass
from pathlib import Path

from networks.reserved_port import reserved_port

from programs.checkouts import HERE, Checkouts
from programs.processes import Processes
from programs.rows import Program

DISTSGD = sys.executable, "-m", "distsgd.cli"
VARIABLES = {
    "OMP_NUM_THREADS": "1",
    "CUDA_VISIBLE_DEVICES": "",
    "ACCELERATE_USE_CPU": "true",  # or Accelerate ignores torchrun's other process
    "HF_HUB_OFFLINE": "1",
    "HF_DATASETS_OFFLINE": "1",
    "HF_EVALUATE_OFFLINE": "1",
    "TORCH_HOME": "torch_home",
    "YOLO_CONFIG_DIR": ".",
    "YOLO_OFFLINE": "true",
    "YOLO_AUTOINSTALL": "false",
    "MPLBACKEND": "agg",
    "WANDB_MODE": "disabled",
    "PYTHONUNBUFFERED": "1",
}


@dataclass(frozen=True, slots=True)
class Runs:
    """The runs of one program. Each method returns the run's folder, or raises `RunError`."""

    program: Program
    checkouts: Checkouts
    work: Path
    limit_s: float

    def alone(self) -> Path:
        return self._kept("alone", self._command(self.program.start))

    def ddp(self) -> Path:
        return self._kept("ddp", f"{self._command(self.program.ddp_start)} {self.program.ddp_arguments}")

    def join(self, flags: list[str], first: str = "join") -> Path:
        """The `first` machine may type start instead."""
        inputs = self._inputs()
        run = _emptied(self.work / self.program.name / first)
        words = [f"tcp://127.0.0.1:{reserved_port()}/run", "--machines", "2", "--restarts", "1", *flags]
        words += ["--", *shlex.split(self._command(self.program.start))]
        shared = {"DISTSGD_SECRET": secrets.token_hex(16), "PROGRAMS_KILL_AT": str(self.program.kill_at)}
        with Processes(self.limit_s) as processes:
            processes.start([*DISTSGD, first, *words], self._machine(run, 0, inputs), self._recording(run, 0) | shared)
            processes.wait(until=lambda: "this is machine" in (run / "machine-0.log").read_text())
            processes.start([*DISTSGD, "join", *words], self._machine(run, 1, inputs), self._recording(run, 1) | shared)
            processes.wait()
        return run

    def _command(self, start: str) -> str:
        if self.program.saves_here:
            return f"env -C out {start} ../{self.program.script} {self.program.arguments}"
        return f"{start} {self.program.script} {self.program.arguments}"

    def _kept(self, way: str, command: str) -> Path:
        """Run the command, unless it has succeeded with the same inputs and versions."""
        inputs = self._inputs()
        run = self.work / self.program.name / way
        versions = self.checkouts.versions(self.program), importlib.metadata.version("torch")
        identity = repr((command, versions, inputs.with_suffix(".done").read_text()))
        done = run / "done"
        if not done.exists() or done.read_text() != identity:
            words = shlex.split(command.replace("{port}", str(reserved_port())))
            with Processes(self.limit_s) as processes:
                processes.start(words, self._machine(_emptied(run), 0, inputs), self._recording(run, 0))
                processes.wait()
            done.write_text(identity)
        return run

    def _inputs(self) -> Path:
        folder = self.work / "inputs" / self.program.inputs
        done = folder.with_suffix(".done")
        if not (folder.exists() and done.exists()):
            done.unlink(missing_ok=True)
            with Processes(self.limit_s) as processes:
                words = [sys.executable, str(HERE / "inputs.py"), self.program.inputs]
                processes.start(words, _emptied(folder), self._variables())
                processes.wait()
            done.write_text(secrets.token_hex(8))
        return folder

    def _machine(self, run: Path, machine: int, inputs: Path) -> Path:
        folder = run / f"machine-{machine}"
        shutil.copytree(inputs, folder)
        self.checkouts.copy(self.program, folder)
        if self.program.saves_here:
            (folder / "out").mkdir()
        return folder

    def _variables(self) -> dict[str, str]:
        return os.environ | VARIABLES | self.checkouts.search_paths(self.program)

    def _recording(self, run: Path, machine: int) -> dict[str, str]:
        own = {"PROGRAMS_RECORDS": str(run), "PROGRAMS_MACHINE": str(machine), "PROGRAMS_KILL_AT": "0"}
        return self._variables() | own | {"HF_HOME": str(run / f"cache-{machine}")}


def _emptied(folder: Path) -> Path:
    if folder.exists():
        shutil.rmtree(folder)
    folder.mkdir(parents=True)
    return folder
