"""Keeps machines that share a disk from writing and deleting each other's checkpoints."""

import os
import zlib
from pathlib import Path

from distsgd.core.meeting.folder import Folder


def own_folder(folder: Path, training: str, rank: int, claims: bool) -> Path:
    """Return the folder, or one inside it if another machine of this training `claims` it first.

    Claim it only before a save, because many scripts refuse a folder that holds files but no checkpoint.
    """
    store = Folder(folder)
    mark = f".distsgd-{zlib.crc32(training.encode()):08x}"
    own = str(rank).encode()
    is_own = True
    try:
        if owner := store.get(mark):
            is_own = owner == own
        elif claims:
            is_own = store.create(mark, own)
    except OSError:  # the mark is another user's, or else the framework reports a folder that cannot be written
        is_own = not os.path.lexists(folder / mark)
    return folder if is_own else folder / f"machine-{rank}"
