"""Reads what a run has left in its folder: the recorder's lines, and the program's output and files."""

import json
import re
import zlib
from dataclasses import dataclass, field
from importlib import import_module
from pathlib import Path

import torch

from programs.outputs import MEASURE, Numbers, Output, numbers_in_csv, numbers_in_text, output_of

OUTPUTS = "out", "output", "lightning_logs", "runs"
LAST_CHECKPOINTS = "checkpoint.pth", "checkpoint.pth.tar", "last.pth.tar", "ckpt.pt"  # of the plain scripts
MODELS = "model", "model_ema", "state_dict", "state_dict_ema"  # in those
LOGS = re.compile(r"\.csv$|\.log$|log\.txt$|trainer_state\.json|results\.json|tfevents")
PER_PROCESS = re.compile(r"rng_state|random_states|tfevents|hparams\.yml|distsgd")
PER_START = re.compile(r"version_\d+|\d{4}-\d\d-\d\d_\d\d-\d\d-\d\d")  # parts of folders' names


@dataclass(frozen=True, slots=True)
class Step:
    """One optimizer step of one process."""

    lr: float
    samples: list[int]  # read since the last step; Accelerate reads one batch ahead
    noise: int  # the checksum of the state of torch's random generator


@dataclass(frozen=True, slots=True)
class Life:
    """The record of one process."""

    steps: list[Step]
    weights: int | None  # their checksum at its exit; None if it was killed, or if they are not finite
    change: tuple[float, ...] = ()  # of some of them, since its first step


@dataclass(frozen=True, slots=True)
class Machine:
    """The result of a run on one machine."""

    lives: list[Life]  # by rank, then by starting time
    files: dict[str, int | None]  # with the checksum of the tensors, if the file holds a model
    output: Output = field(default_factory=Output)


def read_machine(run: Path, machine: int = 0) -> Machine:
    folder = run / f"machine-{machine}"
    paths = sorted(path for name in OUTPUTS for path in (folder / name).rglob("*") if path.is_file())
    named = {PER_START.sub("*", str(path.relative_to(folder))): path for path in paths}
    files = {name: _checksum(path) for name, path in named.items() if not PER_PROCESS.search(name)}
    output = output_of(folder.with_suffix(".log").read_text(errors="replace"), _logged(paths))
    return Machine([_life(file) for file in sorted(run.glob(f"{machine}-*.jsonl"))], files, output)


def _logged(paths: list[Path]) -> Numbers:
    """Each checkpoint may hold a copy of a log. The longest one counts."""
    logs = sorted((path for path in paths if LOGS.search(path.name)), key=lambda path: path.stat().st_size)
    return {
        f"{name} in {'TensorBoard' if 'tfevents' in path.name else path.name}": values
        for path in logs
        for name, values in _numbers(path).items()
    }


def _numbers(log: Path) -> Numbers:
    if "tfevents" not in log.name:
        return (numbers_in_csv if log.suffix == ".csv" else numbers_in_text)(log.read_text())
    reader = import_module("tensorboard.backend.event_processing.event_accumulator")
    events = reader.EventAccumulator(str(log)).Reload()
    return {
        tag: [each.value for each in events.Scalars(tag)] for tag in filter(MEASURE.search, events.Tags()["scalars"])
    }


def _life(file: Path) -> Life:
    lines = [json.loads(line) for line in file.read_text().splitlines()]
    steps = [Step(**line) for line in lines if "lr" in line]
    return Life(steps, lines[-1].get("weights"), tuple(lines[-1].get("change", ())))


def _checksum(path: Path) -> int | None:
    """Optimizers' states do not count: with local steps, each machine has its own."""
    if path.suffix == ".safetensors":
        content = path.read_bytes()
        return zlib.crc32(content[8 + int.from_bytes(content[:8], "little") :])  # the header's order varies
    if path.suffix == ".ckpt":
        tensors = torch.load(path, weights_only=False)["state_dict"]
    elif path.name in LAST_CHECKPOINTS:
        saved = torch.load(path, weights_only=False)
        tensors = {(key, name): each for key in MODELS for name, each in saved.get(key, {}).items()}
    elif path.suffix in {".bin", ".pt"} and re.search("model|cnn", path.stem):
        tensors = torch.load(path)
    else:
        return None
    return zlib.crc32(repr({name: each.tolist() for name, each in tensors.items()}).encode())
