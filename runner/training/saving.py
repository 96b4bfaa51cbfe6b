"""Saves the evaluated model at the end of a run, and opens it. A run that cannot save still gets its summary."""

import contextlib
import json
import logging
import platform
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import torch
from torch import Tensor, nn

from distsgd.core import weights_file
from distsgd.models.layers import set_dropout_generator
from distsgd.runner import data
from distsgd.runner.data.dataset import Dataset, InMemory
from distsgd.runner.errors import ConfigError
from distsgd.runner.problems import hugging_face, preprocessing
from distsgd.runner.problems.network import plain_network
from distsgd.runner.problems.problem import Problem
from distsgd.runner.runs import saved_model
from distsgd.runner.settings.schema import Config

ROOM = 1 << 18  # bytes that the model must leave free for the last rows and the summary
log = logging.getLogger("distsgd")


class Weights(NamedTuple):
    """A model as it was evaluated."""

    x: Tensor
    buffers: dict[str, Tensor]


Keep = Callable[[Weights], object]


def save_model(config: Config, folder: Path, problem: Problem, dataset: Dataset, weights: Weights) -> bool:
    """Load the weights into the problem's model, and write it. Return whether it is in the run's folder.

    If that has no room, the model goes to the system's temporary folder, which is often on another disk.
    """
    problem.look_at(weights.x)
    buffers = dict(problem.model.named_buffers())
    for name, value in weights.buffers.items():
        buffers[name].copy_(value)
    write = partial(_write, config, problem.model, dataset)
    report = _save(folder, write)
    if report and not report.spare and hugging_face.is_model(problem.model):  # transformers may refuse what it loads
        log.warning("distsgd: the model cannot be saved for transformers (%s); trying only its weights", report.problem)
        report = _save(folder, partial(write, only_weights=True))
    if report:
        saved_model.write_report(folder, report)
        instead = f"; it is in {report.spare} instead" if report.spare else ""
        log.warning("distsgd: the model cannot be saved in %s (%s)%s", folder, report.problem, instead)
        return False
    (folder / saved_model.REPORT).unlink(missing_ok=True)
    return True


def load_model(config: Config, path: Path) -> nn.Module:
    """Build the run's model with the saved weights, in evaluation mode."""
    from safetensors import safe_open
    from safetensors.torch import load_file

    if path.is_dir():
        return hugging_face.load(path, is_text="tokens_per_sample" in config)
    if path.name == saved_model.PICKLED:
        dataset = data.load(config.dataset)
        shape, classes, state = dataset.shape, dataset.classes, torch.load(path, "cpu", weights_only=True)
    else:
        with safe_open(path, "pt") as file:
            about = file.metadata()
        shape, classes, state = tuple(json.loads(about["shape"])), int(about["classes"]), load_file(path)
    model = plain_network(config.model, shape, classes, config.seed).to(getattr(torch, config.problem.dtype))
    try:
        unknown = model.load_state_dict(state, strict=False).unexpected_keys
        own = model.state_dict()  # quantized layers write their scales, but do not take them back
        if state.keys() != own.keys() or not all(torch.equal(state[key], own[key].cpu()) for key in unknown):
            model.load_state_dict(state)  # for its message
    except RuntimeError as error:
        problem = f"does not fit the model as its code is now ({' '.join(str(error).split())})"
        raise ConfigError(path, ..., problem, "restore the code that the run used") from error
    set_dropout_generator(model, torch.default_generator)  # so that it can be trained further
    return model.eval()


@contextlib.contextmanager
def _leaving_room(folder: Path) -> Iterator[None]:
    with tempfile.TemporaryFile(dir=folder) as file:
        file.write(bytes(ROOM))
        file.flush()
        yield


def _save(folder: Path, write: Callable[[Path], Path]) -> saved_model.Report | None:
    """Write into the folder, or else a spare. Return None if the model is in the folder."""
    try:
        with _leaving_room(folder):
            write(folder)
    except Exception as error:  # safetensors has its own class for a full disk, and a user's hooks can raise anything
        cause = getattr(error, "strerror", None) or f"{type(error).__name__}: {error}".partition("\n")[0]
        spare = _write_spare(folder.name, write)
        return saved_model.Report(cause, str(spare) if spare else None, platform.node())
    return None


def _write_spare(identity: str, write: Callable[[Path], Path]) -> Path | None:
    with contextlib.suppress(OSError):
        folder = Path(tempfile.mkdtemp(prefix=f"distsgd-{identity}-"))
        with contextlib.suppress(Exception), _leaving_room(folder):  # it may be the same disk
            return write(folder)
        folder.rmdir()
    return None


def _write(config: Config, model: nn.Module, dataset: Dataset, folder: Path, only_weights: bool = False) -> Path:
    """Write the model under its name in the folder. Nobody sees a part of it."""
    for earlier in [*folder.glob(".model-*"), *(folder / name for name in saved_model.NAMES)]:  # of a killed writer
        saved_model.remove(earlier)
    with tempfile.TemporaryDirectory(prefix=".model-", dir=folder) as scratch:
        about = {"shape": json.dumps(dataset.shape), "classes": json.dumps(int(dataset.classes))}
        if isinstance(dataset, InMemory) and "token_rows" not in config.corrections:
            mean, std = ([*map(float, each)] for each in dataset.statistics)
            about["inputs"] = json.dumps({"white": float(dataset.white), "mean": mean, "std": std})
        stops = preprocessing.stops_with(model, dataset)  # transformers reads none from a folder of adapters
        portable = None if only_weights else hugging_face.portable(model, len(dataset.shape) == 1, merges=bool(stops))
        if portable is not None:
            hugging_face.save(portable, path := Path(scratch, saved_model.PRETRAINED))
            preprocessing.save(config, path)
            preprocessing.save_for_generating(path, dataset, stops)
        elif weights_file.can_hold(state := model.state_dict()):
            weights_file.write(path := Path(scratch, saved_model.WEIGHTS), state, about)
        else:
            with (path := Path(scratch, saved_model.PICKLED)).open("wb") as file:
                torch.save(state, file)
        return path.rename(folder / path.name)
