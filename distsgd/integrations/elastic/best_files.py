"""Copies the best checkpoint to the machines that were away when it was saved."""

import glob
import os
import re
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from pathlib import Path

from distsgd.core.files import replacing
from distsgd.participant.participant import Participant

PIECE_BYTES = 16 << 20
NUMBERED_LEVELS = 3  # of the folders above a checkpoint. Higher ones only count if they have a date or a time
NUMBER = re.compile(r"\d")
DATE = re.compile(r"\d\d[-_:.]\d\d|\d{6}")


class SourceLostError(Exception):
    """The machine that has the files has failed."""


def in_other_starts(checkpoint: Path) -> list[Path]:
    """Return the checkpoints of this name in folders with another date or number, such as version_0, newest first."""
    *folders, name = checkpoint.absolute().parts
    pattern = Path(glob.escape(name))
    for level, folder in enumerate(reversed(folders)):
        may_differ = (NUMBER if level < NUMBERED_LEVELS else DATE).search(folder)
        pattern = Path("*" if may_differ else glob.escape(folder), pattern)
    found = glob.glob(str(pattern), include_hidden=True)  # noqa: PTH207 - Path.glob may need to list every folder
    readable = (Path(each) for each in found if os.access(each, os.R_OK))
    return sorted(readable, key=lambda each: each.stat().st_mtime, reverse=True)


def share_files(
    participant: Participant, folder: Path, own: Sequence[Path], find: Callable[[], Sequence[Path]] | None = None
) -> bool:
    """Fill the folder from the first machine that has its `own` files there. Return whether this one has got them.

    All machines call this together. Nothing but the names is sent if all have the files.
    If none has them, each tries to `find` them elsewhere, because a script may make a new folder at each start.
    """
    processes = participant.processes
    sizes = processes.of_first({path.name: path.stat().st_size for path in own})
    participant.wait_for_all(is_needed=not sizes)
    offers = participant.gather(sizes)
    if find and not any(offers.values()):
        found = _copied(participant, find(), folder) if processes.rank == 0 else []
        return share_files(participant, folder, found) or bool(processes.of_first(bool(found)))
    if all(offers.values()) or not any(offers.values()):
        if not sizes and participant.owner in (None, *offers):
            participant.say(f"LACKS THE BEST CHECKPOINT in {folder}, and so do all machines that are present")
        elif not sizes:
            participant.say(f"has no copy of {folder}, because the first machine has ended without waiting for it")
        return False
    participant.wait_longer()
    source = min(rank for rank in offers if offers[rank])
    participant.say(f"copies the best checkpoint {'to the others' if sizes else f'from worker {source}'}")
    try:
        for name, size in offers[source].items():
            path = folder / Path(name).name
            _receive(_pieces(participant, path, size, source), path if processes.rank == 0 and not sizes else None)
    except SourceLostError:
        return share_files(participant, folder, own, find)
    return all(processes.gather(not sizes))  # the other processes wait until the files are there


def _copied(participant: Participant, files: Sequence[Path], folder: Path) -> list[Path]:
    if files:
        participant.say(f"copies the best checkpoint from {files[0].parent}")
        folder.mkdir(parents=True, exist_ok=True)
    for each in files:
        with replacing(folder / each.name) as draft:
            shutil.copyfile(each, draft)
    return [folder / each.name for each in files]


def _pieces(participant: Participant, path: Path, size: int, source: int) -> Iterator[bytes]:
    """The others add zeros. Only the first process of each machine sends data."""
    is_first = participant.processes.rank == 0
    with path.open("rb") if participant.rank == source and is_first else nullcontext() as file:
        for start in range(0, size, PIECE_BYTES):
            length = min(PIECE_BYTES, size - start) if is_first else 1
            if (
                piece := participant.processes.from_machine(source, file.read(length) if file else bytes(length))
            ) is None:
                raise SourceLostError
            yield piece


def _receive(pieces: Iterator[bytes], path: Path | None) -> None:
    if path is None:
        for _ in pieces:
            pass
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(path) as draft, draft.open("wb") as file:
        file.writelines(pieces)
