"""Gives each machine the checkpoint that its `ModelCheckpoint` calls the best, even if it has missed that save."""

import os
import zipfile
from collections.abc import Collection
from functools import partial
from pathlib import Path
from typing import Any

from distsgd.integrations.elastic.best_files import in_other_starts, share_files
from distsgd.own_loop.participant.participant import Participant

ONLY_LAST = (
    "LACKS THE BEST CHECKPOINT, because it was not training at the end. Its best_model_path is %s, which holds the "
    "LAST model. Take the best checkpoint and its test results from a machine that has trained to the end"
)


def name_of(participant: Participant) -> str:
    """Return what marks the checkpoints of this training."""
    return f"training-{participant.identity:x}"


def share_best(participant: Participant, callback: Any, trusted: Collection[str]) -> None:
    """A machine that has missed the save may have an earlier run's file of that name. That file stays."""
    best = Path(callback.best_model_path)
    earlier = partial(_of_an_earlier_start, best, participant)
    is_doubtful = best.is_file() and callback.best_model_path not in trusted
    if participant.processes.of_first(is_doubtful and _is_of_another_training(best, participant)):
        best = best.parent / name_of(participant) / best.name
        callback.best_model_path = os.fspath(best)
    share_files(participant, best.parent, [best] if best.is_file() else [], earlier)


def save_final_model(participant: Participant, trainer: Any, callback: Any) -> None:
    """Many scripts rely on the callback to save their result."""
    if getattr(callback, "dirpath", None) and getattr(callback, "save_top_k", 0):
        callback.best_model_path = os.fspath(Path(callback.dirpath, "final.ckpt"))
        trainer.save_checkpoint(callback.best_model_path, weights_only=True)
        if getattr(callback, "monitor", None):
            participant.say(ONLY_LAST % callback.best_model_path)


def _of_an_earlier_start(best: Path, participant: Participant) -> list[Path]:
    """Only a file with this training's name is taken."""
    candidates = filter(zipfile.is_zipfile, in_other_starts(best))
    return next(([each] for each in candidates if not _is_of_another_training(each, participant)), [])


def _is_of_another_training(checkpoint: Path, participant: Participant) -> bool:
    """Loading it could run any code, so this only looks for the name. Another format is trusted."""
    if not zipfile.is_zipfile(checkpoint):
        return False
    with zipfile.ZipFile(checkpoint) as archive:
        pickles = [archive.read(name) for name in archive.namelist() if name.endswith("/data.pkl")]
    return not any(name_of(participant).encode() in each for each in pickles)
