"""Copies the best checkpoint to the machines that were away when it was saved."""

from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from pathlib import Path

from distsgd.core.files import replacing
from distsgd.own_loop.participant.participant import Participant

PIECE_BYTES = 16 << 20


class SourceLostError(Exception):
    """The machine that has the files has failed."""


def share_files(participant: Participant, folder: Path, own: Sequence[Path]) -> bool:
    """Fill the folder from the first machine that has its `own` files there. Return whether this one has got them.

    All machines call this together. Nothing but the names is sent if all have the files.
    """
    processes = participant.processes
    sizes = processes.of_first({path.name: path.stat().st_size for path in own})
    offers = participant.gather(sizes)
    if all(offers.values()) or not any(offers.values()):
        if not sizes:
            participant.say(f"LACKS THE BEST CHECKPOINT in {folder}, and so do all machines that are present")
        return False
    source = min(rank for rank in offers if offers[rank])
    participant.say(f"copies the best checkpoint {'to the others' if sizes else f'from worker {source}'}")
    try:
        for name, size in offers[source].items():
            path = folder / Path(name).name
            _receive(_pieces(participant, path, size, source), path if processes.rank == 0 and not sizes else None)
    except SourceLostError:
        return share_files(participant, folder, own)
    return all(processes.gather(not sizes))  # the other processes wait until the files are there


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
