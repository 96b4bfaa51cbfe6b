"""What a training is: its settings, data, script and versions. A machine compares them with its last start's."""

import re
import shlex
import sys
import zlib
from collections.abc import Mapping, Sequence
from pathlib import Path

import torch
from torch.optim.lr_scheduler import LRScheduler
from torch.utils.data import TensorDataset

from distsgd.core.files import Row
from distsgd.core.joined import Joined
from distsgd.core.own_code import CODE, checksum_of, own_code
from distsgd.errors import ConfigError
from distsgd.own_loop.diagnosis.checks import differences

PACKAGES = "torch", "transformers", "accelerate", "lightning", "pytorch_lightning", "trl", "peft", "diffusers"
OF_OPTIMIZER = re.compile(r"(\w+ of the )?optimizer\b.*")  # a checkpoint would override these settings
OF_SCHEDULER = " of the scheduler "  # and these
COUNTERS = {"last_epoch", "T_cur", "T_i", "best", "num_bad_epochs", "cooldown_counter"}  # of torch's schedulers
SECRET = re.compile(r"token$|secret|password|key$", re.IGNORECASE)
ARGUMENTS = "command line"
SCRIPT = "script's checksum"
SAMPLES = 64


def program() -> dict[str, str]:
    """Return the script's checksum and the versions of the frameworks. A build such as +cu128 does not count."""
    versions = {name: getattr(sys.modules.get(name), "__version__", None) for name in PACKAGES}
    found = {f"{name} version": str(version).partition("+")[0] for name, version in versions.items() if version}
    checksum = checksum_of(Path(script()))
    return found | ({SCRIPT: checksum} if checksum else {})


def script() -> str:
    return str(getattr(sys.modules["__main__"], "__file__", None) or "")


def described(settings: Mapping[str, object], shared: Sequence[object], launcher: Joined) -> dict[str, str]:
    found = {key: str(value) for key, value in settings.items()}
    for each in (each for each in shared if isinstance(each, LRScheduler)):
        for key, value in vars(each).items():
            if isinstance(value, int | float | str | dict) and not key.startswith("_") and key not in COUNTERS:
                found[f"{key}{OF_SCHEDULER}{type(each).__name__}"] = str(value)
    return found | {ARGUMENTS: _arguments()} | program() | own_code(script(), launcher)


def _arguments() -> str:
    """Return the script's command line, without the values of flags such as --hub_token."""
    words = [Path(sys.argv[0]).name]
    for before, word in zip(sys.argv, sys.argv[1:], strict=False):
        flag = word.partition("=")[0] if "=" in word else before
        words.append("..." if SECRET.search(flag) else word)
    return shlex.join(words)


def sample_of(data: object) -> str:
    """Return a checksum of some rows of data that is held in tensors. Reading any other data may have side effects."""
    tensors = data.tensors if isinstance(data, TensorDataset) else [data] if isinstance(data, torch.Tensor) else []
    rows = [each[:: max(1, len(each) // SAMPLES)] for each in tensors if each.layout is torch.strided]
    values = [each.reshape(len(each), -1)[:, :SAMPLES].tolist() for each in rows]
    return f", with the checksum {zlib.crc32(repr(values).encode()):08x}" if values else ""


def changes(before: Row, now: Row, has_finished: bool, place: str, is_strict: bool) -> list[str]:
    """Return a sentence for each change since the last save.

    Refuse one that would be ignored, and if it `is_strict` also other code or data.
    """
    sentences = []
    for key in (key for key in now if before.get(key, now[key]) != now[key]):
        old, new = (before[key], now[key]) if key == ARGUMENTS else differences(before[key], now[key])
        is_code = key == SCRIPT or key.startswith(CODE)
        if has_finished and not (is_code or key in program()):
            problem = f"{place} has finished with {old}, so {new} would get its model without training"
            raise ConfigError(key, ..., problem, "join under another name, with one distsgd join for each training")
        if OF_OPTIMIZER.fullmatch(key):
            problem = f"the checkpoint of {place} has {old}, which would override the script's {new}"
            remedy = "set it back to continue. Or join under another name, maybe from the weights of `distsgd fetch`"
            raise ConfigError(key, ..., problem, remedy)
        if is_strict and (is_code or key in ("data", "epoch")):
            problem = f"has changed since the checkpoint of {place}, whose weights come from the old one"
            remedy = "begin a new run under another name. To continue with the change, pass --set check=false"
            raise ConfigError(f"the {key}", ..., problem, remedy)
        if key.startswith(CODE) and key.endswith(Path(script()).name):
            continue
        effect = f"KEEPS {old} from its checkpoint" if OF_SCHEDULER in key else "goes on with that change"
        if key in ("data", "epoch"):
            effect = "goes on at the same count of batches, so it MAY SKIP OR REPEAT SAMPLES"
        sentences.append(f"finds that the {key} has changed from {old} to {new}, and {effect}")
    return sentences
