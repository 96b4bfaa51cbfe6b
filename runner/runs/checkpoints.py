"""Checkpoints on disk. A checkpoint counts only when all processes have saved their state.

checkpoints/step-00000120/rank-00000.pt ...   one file per process, with only tensors and plain containers
checkpoints/step-00000120/complete.json       written last

A tensor that several processes have is only in the first one's file: see shared_tensors.py.

Files are loaded with `weights_only=True`. One that is damaged, or of another run, is refused.

Resuming discards the metrics that were logged after the checkpoint, and the pause is not training time. With more than
two processes, `checkpoint_every` makes DDP sum the first gradients after each of its checkpoints in another order. A
run goes on if it cannot write a checkpoint of `checkpoint_every_s`. A finished run deletes its checkpoints, unless it
has `checkpoint_every` or `launcher.rendezvous`, or could not save its model.
"""

import os
import shutil
import zipfile
from pathlib import Path
from typing import TYPE_CHECKING, Any

from distsgd.core.retention import outdated
from distsgd.runner.errors import RunFailedError
from distsgd.runner.runs.files import Row, read_json, replacing, write_json

if TYPE_CHECKING:
    import torch

KEPT = 2  # the newest checkpoint may not have reached the disk when a machine goes down


def begin(folder: Path, step: int) -> None:
    """Invalidate an earlier checkpoint of this step. One process calls this before any process saves."""
    (_place(folder, step) / "complete.json").unlink(missing_ok=True)


def save(folder: Path, step: int, rank: int, content: dict[str, Any]) -> None:
    """Write one process's part of the checkpoint of a step."""
    import torch  # listing checkpoints must not load torch

    path = file_of(folder, step, rank)
    with replacing(path) as temporary:
        path.parent.mkdir(parents=True, exist_ok=True)
        with temporary.open("wb") as file:
            try:
                torch.save(content | {"origin": _origin(folder, step, rank)}, file)
            except RuntimeError as error:  # on a full disk, torch's own error hides the cause
                raise error.__context__ or error  # noqa: B904
            file.flush()
            os.fsync(file.fileno())


def complete(folder: Path, step: int, **about: Any) -> None:
    """Mark the checkpoint as complete and delete old ones. One process calls this after all have saved."""
    write_json(_place(folder, step) / "complete.json", {"step": step, **about})
    for place in outdated((folder / "checkpoints").glob("step-*"), _complete(folder), KEPT):
        (place / "complete.json").unlink(missing_ok=True)
        shutil.rmtree(place, ignore_errors=True)


def newest(folder: Path) -> Row | None:
    """Return the content of the newest complete.json, or None if the run has no checkpoint."""
    found = (read_json(place / "complete.json") for place in reversed(_complete(folder)))
    return next((about for about in found if about is not None), None)  # a file may be empty after a power failure


def load(folder: Path, step: int, rank: int, device: "torch.device") -> dict[str, Any]:
    """Load one process's part of the checkpoint onto its device."""
    import torch

    from distsgd.runner.runs import shared_tensors

    path = file_of(folder, step, rank)
    remedy = f"remove {path.parent} to resume from the previous checkpoint, or start again with rerun=true"
    try:
        with zipfile.ZipFile(path) as parts:  # torch writes checksums, but does not compare them
            if part := parts.testzip():
                raise zipfile.BadZipFile(f"{part} has a wrong checksum")
        content: dict[str, Any] = torch.load(path, map_location=device, weights_only=True)
        shared_tensors.restore(
            content, lambda other: torch.load(file_of(folder, step, other), "cpu", weights_only=True, mmap=True)
        )
    except (OSError, RuntimeError, KeyError, EOFError, ValueError, zipfile.BadZipFile) as error:
        raise RunFailedError(f"{path} cannot be read ({type(error).__name__}: {error}); {remedy}") from error
    expected = _origin(folder, step, rank)
    if (origin := content.pop("origin", expected)) != expected:
        raise RunFailedError(f"{path} is the checkpoint of {origin}; {remedy}")
    return content


def _origin(folder: Path, step: int, rank: int) -> str:
    return f"run {folder.absolute().name} at step {step}, rank {rank}"


def steps(folder: Path) -> list[int]:
    return [about["step"] for place in _complete(folder) if (about := read_json(place / "complete.json"))]


def file_of(folder: Path, step: int, rank: int) -> Path:
    return _place(folder, step) / f"rank-{rank:05d}.pt"


def _place(folder: Path, step: int) -> Path:
    return folder / "checkpoints" / f"step-{step:08d}"


def _complete(folder: Path) -> list[Path]:
    return sorted(path.parent for path in (folder / "checkpoints").glob("step-*/complete.json"))
