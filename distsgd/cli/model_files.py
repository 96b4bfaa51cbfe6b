"""Writes a fetched model in the format that `--output` names, completely or not at all."""

import re
import shutil
from pathlib import Path
from typing import NamedTuple

import torch

from distsgd.core import weights_file
from distsgd.core.elastic.packing import State
from distsgd.core.files import replacing
from distsgd.errors import ConfigError, require

FILE_NAME = re.compile(r"(\w[\w .-]*/)?\w+\.(json|safetensors)")  # a named adapter has a folder of its own
AS_FILE = "fetch the trained weights with --output model.safetensors"


class Model(NamedTuple):
    """A model's weights, and `what` to tell the user about them. `storage/pretrained.py` explains `pretrained`."""

    weights: State
    what: str
    lacks_frozen: bool
    pretrained: State


class Output:
    """The value of `--output`. It is a folder if it ends with a slash, or is an empty folder already."""

    def __init__(self, name: str | Path) -> None:
        self.name = str(name)
        self.path = Path(name).resolve()
        self.is_folder = self.name.endswith("/") or self.path.is_dir()
        is_free = not any(self.path.iterdir()) if self.path.is_dir() else not self.path.exists()
        require(is_free, "--output", name, "exists already", "give another name, or delete this one")
        require(self.path != Path.cwd(), "--output", name, "is the current folder", "name a new one, such as model/")
        require(self.path.parent.is_dir(), "--output", name, "its folder does not exist", "create that first")

    def write(self, model: Model) -> None:
        try:
            with replacing(self.path) as draft:
                if self.is_folder:
                    self._write_folder(draft, model)
                elif self.path.suffix.lower() == ".safetensors":
                    self._write_safetensors(draft, model.weights)
                else:
                    _write_pickle(draft, model.weights)
        except OSError as error:
            problem = f"cannot be written ({error.strerror})"
            raise ConfigError("--output", self.name, problem, "make room, or name another place") from None

    def advice(self, model: Model) -> str:
        if self.is_folder:
            return ". Open it with from_pretrained"
        frozen = ". It lacks the frozen weights, so load it with strict=False" * model.lacks_frozen
        return frozen + ". For a folder that from_pretrained opens, use --output NAME/" * ("keys" in model.pretrained)

    def _write_safetensors(self, path: Path, weights: State) -> None:
        for key, value in weights.items():
            problem = f"safetensors cannot hold the model's {key}"
            require(weights_file.can_hold({key: value}), "--output", self.name, problem, "use a name that ends in .pt")
        weights_file.write(path, weights, {})

    def _write_folder(self, folder: Path, model: Model) -> None:
        weights = model.pretrained.get("tensors", {}) | model.weights
        self._check_folder(model.pretrained, weights)
        try:
            for file, text in model.pretrained["texts"].items():
                self._inside(folder, file).write_text(text, encoding="utf-8")
            for file, keys in model.pretrained["keys"].items():
                self._write_safetensors(self._inside(folder, file), {key: weights[name] for key, name in keys.items()})
        except BaseException:
            shutil.rmtree(folder, ignore_errors=True)
            raise

    def _check_folder(self, pretrained: State, weights: State) -> None:
        why = pretrained.get("problem", "it is not known to come from transformers or PEFT")
        require("keys" in pretrained, "--output", self.name, f"this model cannot be a folder, because {why}", AS_FILE)
        if missing := [name for keys in pretrained["keys"].values() for name in keys.values() if name not in weights]:
            problem = f"would lack {len(missing)} frozen weights, such as {missing[0]}, which only a running script has"
            raise ConfigError("--output", self.name, problem, f"take what the script has saved, or {AS_FILE}")

    def _inside(self, folder: Path, file: str) -> Path:
        """The name comes from another machine."""
        problem = f"the training names the file {file!r}, which does not belong into a model's folder"
        require(FILE_NAME.fullmatch(file), "--output", self.name, problem, AS_FILE)
        (folder / file).parent.mkdir(parents=True, exist_ok=True)
        return folder / file


def _write_pickle(path: Path, weights: State) -> None:
    with path.open("wb") as file:
        try:
            torch.save(weights, file)
        except RuntimeError as error:  # on a full disk, torch's own error hides the cause
            raise error.__context__ or error from None
