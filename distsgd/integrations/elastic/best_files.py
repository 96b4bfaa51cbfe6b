"""Copies the best checkpoint to the machines that were away when it was saved."""

from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from pathlib import Path

import torch

from distsgd.core.files import replacing
from distsgd.integrations.elastic.driver import Driver

PIECE_BYTES = 16 << 20


class SourceLostError(Exception):
    """The machine that has the files has failed."""


def share_files(driver: Driver, folder: Path, own: Sequence[Path]) -> bool:
    """Fill the folder from the first machine that has its `own` files there. Return whether this one has got them.

    All machines call this together. Nothing but the names is sent if all have the files.
    """
    local, say = driver.loop.local, driver.loop.peer.say
    sizes = local.of_first({path.name: path.stat().st_size for path in own})
    offers = driver.gather(sizes)
    if all(offers.values()) or not any(offers.values()):
        if not sizes:
            say(f"LACKS THE BEST CHECKPOINT in {folder}, and so do all machines that are present")
        return False
    source = min(rank for rank in offers if offers[rank])
    say(f"copies the best checkpoint {'to the others' if sizes else f'from worker {source}'}")
    try:
        for name, size in offers[source].items():
            path = folder / Path(name).name
            _receive(_pieces(driver, path, size, source), path if local.rank == 0 and not sizes else None)
    except SourceLostError:
        return share_files(driver, folder, own)
    return local.all(not sizes)  # the other processes wait until the files are there


def _pieces(driver: Driver, path: Path, size: int, source: int) -> Iterator[bytes]:
    """The others add zeros. Only the first process of each machine sends data."""
    transport, local = driver.loop.transport, driver.loop.local
    assert transport is not None
    with path.open("rb") if driver.worker.rank == source and local.rank == 0 else nullcontext() as file:
        for start in range(0, size, PIECE_BYTES):
            length = min(PIECE_BYTES, size - start) if local.rank == 0 else 1
            own = torch.frombuffer(bytearray(file.read(length) if file else length), dtype=torch.uint8)
            with driver.stepper.watch:
                _, piece, present = transport.sum_now(own)
                if not local.all(source in present):
                    raise SourceLostError
            yield piece.numpy().tobytes()


def _receive(pieces: Iterator[bytes], path: Path | None) -> None:
    if path is None:
        for _ in pieces:
            pass
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(path) as draft, draft.open("wb") as file:
        file.writelines(pieces)
