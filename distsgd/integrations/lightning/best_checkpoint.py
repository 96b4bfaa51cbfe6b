"""Gives each machine the checkpoint that its `ModelCheckpoint` calls the best, even if it has missed that save."""

import os
import zipfile
from collections.abc import Collection, Iterable
from functools import partial
from pathlib import Path
from typing import Any

from distsgd.integrations import rank_files
from distsgd.integrations.elastic.best_files import in_other_starts, share_files
from distsgd.participant.participant import Participant

SCORE = "distsgd's best score of"
MAIN_FILE = "meta.pt"  # of a checkpoint that is a folder of shards. It is written after them, and holds our mark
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


def share_best(participant: Participant, callback: Any, trusted: Collection[str], is_folder: bool) -> None:
    """A machine that has missed the save may have an earlier run's file of that name. That file stays.

    An outdated file of this training is replaced.
    """
    best = Path(callback.best_model_path)
    earlier = partial(_of_an_earlier_start, best, participant, callback)
    is_doubtful = best.exists() and callback.best_model_path not in trusted
    if participant.processes.of_first(is_doubtful and _is_of_another_training(best, participant)):
        best = best.parent / name_of(participant) / best.name
        callback.best_model_path = os.fspath(best)
    has_it = _main_file(best).is_file() and not _is_outdated(best, callback)
    share_files(participant, best if is_folder else best.parent, _files(best) if has_it else [], earlier)


def save_final_model(participant: Participant, trainer: Any, callback: Any) -> None:
    """Many scripts rely on the callback to save their result."""
    if getattr(callback, "dirpath", None) and getattr(callback, "save_top_k", 0):
        callback.best_model_path = os.fspath(Path(callback.dirpath, "final.ckpt"))
        trainer.save_checkpoint(callback.best_model_path, weights_only=True)
        if getattr(callback, "monitor", None):
            participant.say(ONLY_LAST % callback.best_model_path)


def _of_an_earlier_start(best: Path, participant: Participant, callback: Any) -> list[Path]:
    """Only a file with this training's name is taken."""
    for each in in_other_starts(best):
        if name_of(participant).encode() in (_pickle_of(each) or b"") and not _is_outdated(each, callback):
            return _files(each)
    return []


def _is_of_another_training(checkpoint: Path, participant: Participant) -> bool:
    """Another format is trusted."""
    pickle = _pickle_of(checkpoint)
    return pickle is not None and name_of(participant).encode() not in pickle


def _is_outdated(checkpoint: Path, callback: Any) -> bool:
    """A name such as best.ckpt stays the same when the score improves. A file without scores is trusted."""
    pickle = _pickle_of(checkpoint) or b""
    return SCORE.encode() in pickle and _score_of(callback).encode() not in pickle


def _pickle_of(checkpoint: Path) -> bytes | None:
    """Loading it could run any code, so we only search its bytes. Return None if it is not in torch's format."""
    if not zipfile.is_zipfile(file := _main_file(checkpoint)):
        return None
    with zipfile.ZipFile(file) as archive:
        return b"".join(archive.read(name) for name in archive.namelist() if name.endswith("/data.pkl"))


def _main_file(checkpoint: Path) -> Path:
    return checkpoint / MAIN_FILE if checkpoint.is_dir() else checkpoint


def _files(checkpoint: Path) -> list[Path]:
    """The main file comes last, so that a copy that breaks off does not look complete.

    The method's state is left out. It would double the bytes, and the training is over.
    """
    shards = sorted({*checkpoint.glob("*")} - {*checkpoint.glob(rank_files.PATTERN)})
    return [*(each for each in shards if each.is_file() and each.name != MAIN_FILE), _main_file(checkpoint)]
