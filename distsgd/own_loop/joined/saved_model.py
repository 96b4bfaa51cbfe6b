"""Makes the model in a launcher's checkpoint readable without the script, through a small file beside it."""

from contextlib import suppress
from pathlib import Path

from distsgd.core.elastic.packing import State
from distsgd.core.files import read_json
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.elastic.trainings import entries_of, named_weights
from distsgd.own_loop.storage import checkpoints, pretrained
from distsgd.own_loop.storage.saving import KEY

NAMES = "names.pt"


def describe(folder: Path, loop: ElasticLoop) -> None:
    """Call this after a save, while the model shows the saved weights."""
    flat = loop.stepper.flat
    if loop.local.rank == 0:
        names = {"step": loop.worker.step, "entries": entries_of(flat), "pretrained": pretrained.described(flat)}
        with suppress(OSError, RuntimeError):  # torch turns a full disk into the second
            checkpoints.write(names | {"is_sharded": loop.local.is_sharded}, folder / NAMES, 0)


def complete_step(folder: Path) -> int:
    """Return the step of the folder's checkpoint, or -1."""
    return max((int(each.stem) for each in folder.glob("*.complete") if each.stem.isdigit()), default=-1)


def has_average(folder: Path, step: int) -> bool:
    """A machine that saves alone leaves the model.pt of an earlier step in place."""
    about = read_json(folder / checkpoints.ABOUT_MODEL) or {}
    return about.get("step") == step and (folder / checkpoints.MODEL).exists()


def read(folder: Path, step: int) -> tuple[State | None, State]:
    """Return the weights, or None if only the script can put them together, and what `describe` has written."""
    names = checkpoints.read(folder / NAMES) if (folder / NAMES).exists() else {}
    if names.get("step") != step:
        names["pretrained"] = {"problem": "its checkpoint lacks the configuration"}
    if has_average(folder, step):
        return dict(checkpoints.read(folder / checkpoints.MODEL)), names
    files = sorted(folder.glob(f"{step}.rank*.pt"))
    if names.get("is_sharded", True) or not files:
        return None, names
    state = checkpoints.read(files[0])
    own = state["optimizer"][KEY]
    return dict(state["model"]) | named_weights(names | {"weights": (own["x"], own["statistics"])}), names
