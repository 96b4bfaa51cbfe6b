"""The trained model in a run's folder: where it is, and what to do if it is missing.

model.safetensors   the model's `state_dict`
model/              instead, for a Hugging Face model: what `from_pretrained` opens
model.pt            instead, for a `state_dict` that holds more than dense tensors
log/model.json      only if something is unusual: a `Report`
"""

import contextlib
import shutil
from pathlib import Path
from typing import NamedTuple

from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.files import read_json, write_json
from distsgd.runner.settings.schema import Config

WEIGHTS, PRETRAINED, PICKLED = NAMES = "model.safetensors", "model", "model.pt"
REPORT = "log/model.json"


class Report(NamedTuple):
    problem: str | None = None  # why the model is not in the run's folder
    spare: str | None = None  # where it was written instead
    host: str | None = None  # the machine of the spare
    must_travel: bool = False  # node 0 has a disk of its own, and lacks the model


def report(folder: Path) -> Report:
    found = read_json(folder / REPORT) or {}
    return Report(**{key: found[key] for key in Report._fields if key in found})


def write_report(folder: Path, content: Report) -> None:
    """Write the report if there is room. The scores matter more."""
    with contextlib.suppress(OSError):
        (folder / REPORT).parent.mkdir(exist_ok=True)
        write_json(folder / REPORT, content._asdict())


def inside(folder: Path) -> Path | None:
    """Return the model in this folder, or None."""
    return next((folder / name for name in NAMES if (folder / name).exists()), None)


def find(folder: Path) -> Path | None:
    """Return the run's model, or else its spare if this machine has that."""
    spare = report(folder).spare
    return inside(folder) or (Path(spare) if spare and Path(spare).exists() else None)


def remove(path: Path) -> None:
    """Remove a model, which is a file or a folder."""
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def can_be_made_up(folder: Path, config: Config) -> bool:
    """Return whether a finished run could not save its model, and can end again from a checkpoint."""
    is_wanted = config.get("save_model") and not config.launcher.rendezvous
    return bool(is_wanted and report(folder).problem and not find(folder) and checkpoints.newest(folder))


def why_missing(folder: Path, config: Config) -> str:
    """Explain why the folder of a finished run has no model, and how to get one."""
    problem, spare, host, _ = report(folder)
    if problem is None and config.launcher.rendezvous and config.save_model:
        return "the model has not reached this machine; each machine that trained to the end has it in its node-N"
    if problem is None:
        return "this run has kept no model; save_model=true rerun=true trains it again and keeps it"
    if spare and Path(spare).exists():
        remedy = f"It is in {spare} instead: move it to the run's folder"
    elif can_be_made_up(folder, config):
        remedy = f"Make room and repeat the command, which resumes from step {max(checkpoints.steps(folder))}"
    else:
        remedy = "Make room and add rerun=true, which trains it again"
    elsewhere = f". {host} may still have it in {spare}" if spare and not Path(spare).exists() else ""
    return f"THE MODEL IS NOT IN THE RUN'S FOLDER ({problem}). {remedy}{elsewhere}"


def remarks(folder: Path, config: Config) -> list[str]:
    """Return the words about the model in a finished run's last line. The folder follows them."""
    if path := inside(folder):
        whose = " (the mean model)" if config.get("evaluated_model") == "workers" else ""
        return [f"{path.name}{'/' * path.is_dir()}{whose} is in"]
    return [why_missing(folder, config)] if config.get("save_model") else []
