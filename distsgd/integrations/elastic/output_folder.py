"""Keeps machines that share a disk from writing and deleting each other's checkpoints."""

import zlib
from contextlib import suppress
from pathlib import Path

from distsgd.core.environment import env

READS, PAUSE_S = 50, 0.1  # another machine may have created the mark, and not yet written it


def own_folder(folder: Path, training: str, rank: int, claims: bool) -> Path:
    """Return the folder, or one inside it if another machine of this training `claims` it first.

    Claim it only before a save, because many scripts refuse a folder that holds files but no checkpoint.
    """
    mark, owner = folder / f".distsgd-{zlib.crc32(training.encode()):08x}", ""
    with suppress(OSError):  # the framework reports a folder that cannot be written
        if claims:
            folder.mkdir(parents=True, exist_ok=True)
            with suppress(FileExistsError), mark.open("x") as file:
                file.write(str(rank))
        for _ in range(READS):
            if owner := mark.read_text():
                break
            env.sleep(PAUSE_S)
    return folder if owner in ("", str(rank)) else folder / f"machine-{rank}"
