"""Gives each machine the checkpoint that its `ModelCheckpoint` calls the best, even if it has missed that save."""

import os
import zipfile
from collections.abc import Collection, Iterable
from functools import partial
from pathlib import Path
from typing import Any

from distsgd.integrations.elastic.best_files import in_other_starts, share_files
from distsgd.own_loop.participant.participant import Participant

SCORE = "distsgd's best score of"
ONLY_LAST = (
    "LACKS THE BEST CHECKPOINT, because it was not training at the end. Its best_model_path is %s, which holds the "
    "LAST model. Take the best checkpoint and its test results from a machine that has trained to the end"
)


def name_of(participant: Participant) -> str:
    return f"training-{participant.identity:x}"


def mark_of(participant: Participant, callbacks: Iterable[Any]) -> str:
    """Return the text that tells which training a checkpoint belongs to, and what its best scores were."""
    return " ".join([name_of(participant), *filter(None, map(_score_of, callbacks))])


def _score_of(callback: Any) -> str:
    score = getattr(callback, "best_model_score", None)
    return f"{SCORE} {callback.monitor} is {float(score)};" if score is not None else ""


def share_best(participant: Participant, callback: Any, trusted: Collection[str]) -> None:
    """A machine that has missed the save may have an earlier run's file of that name. That file stays.

    An outdated file of this training is replaced.
    """
    best = Path(callback.best_model_path)
    earlier = partial(_of_an_earlier_start, best, participant, callback)
    is_doubtful = best.is_file() and callback.best_model_path not in trusted
    if participant.processes.of_first(is_doubtful and _is_of_another_training(best, participant)):
        best = best.parent / name_of(participant) / best.name
        callback.best_model_path = os.fspath(best)
    has_it = best.is_file() and not _is_outdated(best, callback)
    share_files(participant, best.parent, [best] if has_it else [], earlier)


def save_final_model(participant: Participant, trainer: Any, callback: Any) -> None:
    """Many scripts rely on the callback to save their result."""
    if getattr(callback, "dirpath", None) and getattr(callback, "save_top_k", 0):
        callback.best_model_path = os.fspath(Path(callback.dirpath, "final.ckpt"))
        trainer.save_checkpoint(callback.best_model_path, weights_only=True)
        if getattr(callback, "monitor", None):
            participant.say(ONLY_LAST % callback.best_model_path)


def _of_an_earlier_start(best: Path, participant: Participant, callback: Any) -> list[Path]:
    """Only a file with this training's name is taken."""
    for each in filter(zipfile.is_zipfile, in_other_starts(best)):
        if not (_is_of_another_training(each, participant) or _is_outdated(each, callback)):
            return [each]
    return []


def _is_of_another_training(checkpoint: Path, participant: Participant) -> bool:
    """Another format is trusted."""
    return zipfile.is_zipfile(checkpoint) and not _holds(checkpoint, name_of(participant))


def _is_outdated(checkpoint: Path, callback: Any) -> bool:
    """A name such as best.ckpt stays the same when the score improves. A file without scores is trusted."""
    return zipfile.is_zipfile(checkpoint) and _holds(checkpoint, SCORE) and not _holds(checkpoint, _score_of(callback))


def _holds(checkpoint: Path, text: str) -> bool:
    """Loading it could run any code, so this only looks for the text."""
    with zipfile.ZipFile(checkpoint) as archive:
        pickles = [archive.read(name) for name in archive.namelist() if name.endswith("/data.pkl")]
    return any(text.encode() in each for each in pickles)
