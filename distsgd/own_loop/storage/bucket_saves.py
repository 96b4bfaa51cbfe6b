"""The checkpoints of `optimizer.save` in a bucket. They hold no pickle.

200-3-LABEL/rank0      a blob with one rank's state. It is of step 200, and followed save number 2
200-3-LABEL.complete   lists the ranks, once all are written. Only then are older saves deleted

No key is written by two saves, so a slow worker cannot damage a newer checkpoint.
"""

import contextlib
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

from torch import Tensor
from torch.utils._pytree import tree_map_only

from distsgd.core.elastic.packing import Pieces, State, in_memory, packed, unpacked
from distsgd.core.elastic.spool import in_a_file
from distsgd.core.elastic.stored_states import read_state, write_state
from distsgd.core.meeting.blobs import delete_all
from distsgd.core.meeting.bucket import Bucket
from distsgd.core.meeting.store import as_json, get_json
from distsgd.core.retention import outdated

COPIES, MARK = "saved", ".complete"
NAME = re.compile(r"(\d+)-(\d+)-([0-9a-f]{32})(\.complete)?")


class Save(NamedTuple):
    number: int
    turn: int
    label: str

    def __str__(self) -> str:
        return f"{self.number}-{self.turn}-{self.label}"


NO_SAVE = Save(-1, -1, "")


def storable(state: State) -> State:
    unpacked(packed(tree_map_only(Tensor, lambda _: None, state)))  # refuses now what `read` would refuse
    return state | {"versions": state["model"]._metadata}


class BucketSaves(NamedTuple):
    """The saves in one folder of a bucket. Methods raise `OSError` as a `Store` does."""

    bucket: Bucket
    folder: str = ""

    def __str__(self) -> str:
        return f"{self.bucket}/{self.folder}".rstrip("/")

    @classmethod
    def copy_of(cls, path: Path, bucket: Bucket) -> "BucketSaves":
        """Name the copy of a folder after its path, without the part that is likely to differ between machines."""
        for start in (Path.cwd(), Path("~").expanduser()) if path.is_absolute() else ():
            path = path.relative_to(start) if path.is_relative_to(start) else path
        name = re.sub(r"^\.|~", lambda found: f"%{ord(found[0]):X}", quote(os.fsencode(path)))
        return cls(bucket, f"{COPIES}/{name.replace('/', '+').replace('%', '=')}")

    def other_copies(self) -> list[str]:
        folders = [f"{COPIES}/{name}" for name in self.bucket.names(COPIES)] if self.folder else []
        return [f"{self.bucket}/{each}" for each in folders if each != self.folder]

    def newest(self) -> Save:
        return max((save for save, is_mark in self._found() if is_mark), default=NO_SAVE)

    def write(self, save: Save, rank: int, state: State) -> None:
        self.write_pieces(save, rank, packed(storable(state)))

    def write_pieces(self, save: Save, rank: int, pieces: Pieces) -> None:
        write_state(self.bucket, self._key(f"{save}/rank{rank}"), pieces)

    def has_all(self, save: Save, ranks: Sequence[int]) -> bool:
        return all(get_json(self.bucket, self._key(f"{save}/rank{rank}")) for rank in ranks)

    def complete(self, save: Save, ranks: Sequence[int]) -> None:
        self.bucket.put(self._key(f"{save}{MARK}"), as_json({"ranks": ranks}))
        with contextlib.suppress(OSError):  # the next save deletes the rest
            for older in outdated((each for each, _ in self._found()), [save]):
                self.bucket.delete(self._key(f"{older}{MARK}"))
                delete_all(self.bucket, self.bucket.sizes(self._key(str(older))))

    def read(self, save: Save, rank: int, may_map: bool) -> State:
        """Return a rank's state or one of the same shard. It is empty if a part is gone."""
        with contextlib.suppress(FileNotFoundError):
            if ranks := get_json(self.bucket, self._key(f"{save}{MARK}")).get("ranks"):
                chosen = ranks[rank % len(ranks)]
                state = read_state(self.bucket, self._key(f"{save}/rank{chosen}"), in_a_file if may_map else in_memory)
                state["model"]._metadata = state.pop("versions")
                return state
        return {}

    def _found(self) -> list[tuple[Save, bool]]:
        matches = filter(None, map(NAME.fullmatch, self.bucket.names(self.folder)))
        return [(Save(int(each[1]), int(each[2]), each[3]), bool(each[4])) for each in matches]

    def _key(self, name: str) -> str:
        return f"{self.folder}/{name}".lstrip("/")
