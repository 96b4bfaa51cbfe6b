"""States in a `Store`: checkpoints and final models. They are blobs of packed pieces, so they hold no pickle."""

from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

from distsgd.core.elastic.packing import Pieces, State, in_memory, unpacked
from distsgd.core.meeting.blobs import read_blob, write_blob
from distsgd.core.meeting.store import Store


def write_state(store: Store, key: str, pieces: Pieces, /, **about: Any) -> None:
    write_blob(store, key, (piece.numpy().tobytes() for piece in pieces), **about)


def read_state(store: Store, key: str, empty: Callable[[Tensor], Tensor] = in_memory) -> State:
    """Raise `FileNotFoundError` if a part is missing."""
    return unpacked((torch.frombuffer(bytearray(part), dtype=torch.uint8) for part in read_blob(store, key)), empty)
