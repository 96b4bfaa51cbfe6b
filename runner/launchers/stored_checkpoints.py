"""Copies of a machine's checkpoints in a bucket, as <identity>/checkpoints/<step>-<rank>. They hold no pickle."""

import re
from collections.abc import Sequence
from pathlib import Path

from distsgd.core.meeting.blobs import delete_blob
from distsgd.core.meeting.store import Store
from distsgd.core.retention import outdated
from distsgd.runner.runs import checkpoints


class StoredCheckpoints:
    """`ranks` are those whose files this machine needs. Methods raise `OSError` as a `Store` does."""

    def __init__(self, store: Store, folder: Path, ranks: Sequence[int]) -> None:
        self.store, self.folder, self.ranks = store, folder, ranks
        self._inside, self._uploaded = f"{folder.name}/checkpoints", 0

    def steps(self) -> list[int]:
        found = self._found()
        return sorted({step for step, _ in found if all((step, rank) in found for rank in self.ranks)})

    def upload(self) -> None:
        """Copy the newest checkpoint, unless the bucket has one that is as new."""
        import torch

        from distsgd.core.elastic.packing import packed
        from distsgd.core.elastic.stored_states import write_state
        from distsgd.runner.runs.shared_tensors import with_whole_memory

        if (step := max(checkpoints.steps(self.folder), default=0)) <= self._uploaded:
            return
        if step > max(stored := self.steps(), default=0):
            files = {rank: checkpoints.file_of(self.folder, step, rank) for rank in self.ranks}
            states = {rank: torch.load(file, "cpu", weights_only=True, mmap=True) for rank, file in files.items()}
            for rank, state in states.items():
                write_state(self.store, self._key(step, rank), packed(with_whole_memory(state)))
            for old in outdated(stored, [*stored, step], checkpoints.KEPT):
                for rank in self.ranks:
                    delete_blob(self.store, self._key(old, rank))
        self._uploaded = step

    def download(self, step: int) -> None:
        from distsgd.core.elastic.stored_states import read_state

        for rank in self.ranks:
            checkpoints.save(self.folder, step, rank, read_state(self.store, self._key(step, rank)))
        checkpoints.complete(self.folder, step)

    def delete_after(self, kept: int) -> None:
        for step, rank in self._found():
            if step > kept:
                delete_blob(self.store, self._key(step, rank))

    def _found(self) -> set[tuple[int, int]]:
        names = (re.fullmatch(r"(\d+)-(\d+)", name) for name in self.store.names(self._inside))
        return {(int(name[1]), int(name[2])) for name in names if name}

    def _key(self, step: int, rank: int) -> str:
        return f"{self._inside}/{step:08d}-{rank:05d}"
