"""Gives each machine the checkpoint that its `ModelCheckpoint` calls the best, even if it has missed that save."""

import os
import zipfile
from collections.abc import Collection
from pathlib import Path
from typing import Any

from distsgd.integrations.elastic.best_files import share_files
from distsgd.own_loop.participant.participant import Participant


def name_of(participant: Participant) -> str:
    """Return what marks the checkpoints of this training."""
    return f"training-{participant.identity:x}"


def share_best(participant: Participant, callback: Any, trusted: Collection[str]) -> None:
    """A machine that has missed the save may have an earlier run's file of that name. That file stays."""
    best = Path(callback.best_model_path)
    is_doubtful = best.is_file() and callback.best_model_path not in trusted
    if participant.processes.of_first(is_doubtful and _is_of_another_training(best, participant)):
        best = best.parent / name_of(participant) / best.name
        callback.best_model_path = os.fspath(best)
    share_files(participant, best.parent, [best] if best.is_file() else [])


def save_final_model(trainer: Any, callback: Any) -> None:
    """Many scripts rely on the callback to save their result."""
    if getattr(callback, "dirpath", None) and getattr(callback, "save_top_k", 0):
        callback.best_model_path = os.fspath(Path(callback.dirpath, "final.ckpt"))
        trainer.save_checkpoint(callback.best_model_path, weights_only=True)


def _is_of_another_training(checkpoint: Path, participant: Participant) -> bool:
    """Loading it could run any code, so this only looks for the name. Another format is trusted."""
    if not zipfile.is_zipfile(checkpoint):
        return False
    with zipfile.ZipFile(checkpoint) as archive:
        pickles = [archive.read(name) for name in archive.namelist() if name.endswith("/data.pkl")]
    return not any(name_of(participant).encode() in each for each in pickles)
