"""The trainings in a meeting place, one after the other, and their final models.

training-0/team/        the rendezvous, through which the workers find each other
training-0/final.pt     the final model. Once it exists, the next training is training-1
training-0/final-1.pt   with FSDP2, the shard of each worker's second process. It is written before final.pt

A server or a bucket has the blobs `final` and `final-1` instead, which hold no pickle.
"""

import contextlib
import math
import os
import re
from functools import partial
from pathlib import Path
from typing import NamedTuple

import torch

from distsgd.core.elastic import timing
from distsgd.core.elastic.connections import DTYPES
from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.packing import State, packed
from distsgd.core.elastic.stored_states import read_state, write_state
from distsgd.core.files import replacing
from distsgd.core.meeting.folder import Folder
from distsgd.core.meeting.store import Store, get_json, patiently
from distsgd.errors import RunFailedError
from distsgd.own_loop.script.fingerprints import checksum
from distsgd.own_loop.script.flat_model import FlatModel
from distsgd.own_loop.storage.model_state import plain_names
from distsgd.own_loop.storage.pretrained import named_tensors

FINAL = "final.pt"
WITH_TENSORS = "weights", "pretrained", "side", "copies", "random"  # keys of a final model


class Training(NamedTuple):
    store: Store
    number: int

    def __str__(self) -> str:
        return f"{self.store}/{self.folder}"

    @property
    def folder(self) -> str:
        return f"training-{self.number}"

    @property
    def earlier(self) -> "Training":
        return Training(self.store, self.number - 1)

    def has_finished(self) -> bool:
        if isinstance(self.store, Folder):  # NFS remembers that a file was missing, unless its folder is listed
            return FINAL in self.store.names(self.folder)
        return self.store.get(self._key(0)) is not None

    def publish(self, membership: Membership, final: State, shard: int) -> None:
        """Return once some worker has written the final model, or the meeting place has failed for too long."""
        local, patience_s = membership.local, timing.FINAL_PATIENCE * membership.settings.detection_s

        def is_settled() -> bool:
            with contextlib.suppress(OSError):
                if self.has_finished():
                    return True
            return membership.is_member and membership.outage.seconds > patience_s

        is_whole = membership.must_write(is_settled, "the final model")
        for is_my_turn in (shard > 0, local.rank == 0):
            try:
                if is_whole and is_my_turn:
                    with membership.activity.uploading():
                        patiently(self.store, partial(self.write_final, final, shard), patience_s)
            except RunFailedError:
                is_whole = False
            is_whole = local.all(is_whole)

    def write_final(self, final: State, shard: int) -> None:
        if not isinstance(self.store, Folder):
            about = {key: value for key, value in final.items() if key not in WITH_TENSORS}
            write_state(self.store, self._key(shard), packed(final), about=about, checksums=_checksums(final))
            return
        (self.store.path / self.folder).mkdir(parents=True, exist_ok=True)
        with replacing(self.store.path / f"{self._key(shard)}.pt") as draft, draft.open("wb") as file:
            try:
                torch.save(final, file)
            except RuntimeError as error:  # on a full disk, torch's own error hides the cause
                raise error.__context__ or error from None
            file.flush()
            os.fsync(file.fileno())  # the checkpoints may be deleted next

    def read_final(self, shard: int, own: State | None) -> State:
        """The weights are not downloaded if this worker has the same as its `own`."""
        if isinstance(self.store, Folder):
            return dict(torch.load(self.store.path / f"{self._key(shard)}.pt", map_location="cpu", weights_only=True))
        if own and (index := get_json(self.store, self._key(shard))).get("checksums") == _checksums(own):
            return own | dict(index["about"])
        return read_state(self.store, self._key(shard))

    def about_final(self) -> State:
        """Return what `read_final` does, but without the weights. It is empty unless the training has finished."""
        if not isinstance(self.store, Folder):
            return dict(get_json(self.store, self._key(0)).get("about", {}))
        if not self.has_finished():
            return {}
        final = torch.load(self.store.path / self.folder / FINAL, map_location="meta", weights_only=True)
        return {key: value for key, value in final.items() if key not in WITH_TENSORS}

    def _key(self, shard: int) -> str:
        return f"{self.folder}/final{f'-{shard}' * bool(shard)}"


def last_training(store: Store) -> Training:
    found = (re.fullmatch(r"training-(\d+)", name) for name in store.names(""))
    return Training(store, max((int(each[1]) for each in found if each), default=0))


def open_training(store: Store) -> Training:
    """Return the training that is under way, or else the next."""
    last = last_training(store)
    return Training(store, last.number + last.has_finished())


def upload_final(folder: Path, store: Store) -> None:
    """Copy the final model in a training's folder on this disk into a meeting place."""
    kept = Training(Folder(folder.parent), int(folder.name.removeprefix("training-")))
    for shard in reversed(range(len([*folder.glob("final*.pt")]))):
        Training(store, kept.number).write_final(kept.read_final(shard, None), shard)


def entries_of(flat: FlatModel) -> State:
    """Describe a final model's weights, so that `named_weights` needs no model."""
    plain = plain_names(flat.model)
    everything = named_tensors(flat.model)
    names = {tensor: name for name, tensor in reversed(everything.items())}
    trained = {
        each: names.get(each, plain(layer.name)) for layer, each in zip(flat.layers, flat.parameters, strict=True)
    }
    buffers = [(each, names.get(each, plain(name))) for name, _, each in flat.buffers()]
    stored = trained | dict(buffers)
    forms = zip(flat.cut(flat.home), flat.parameters, strict=True)
    return {
        "trained": [[trained[each], [*slot.shape], [*slot.stride()], str(each.dtype)] for slot, each in forms],
        "buffers": [name for _, name in buffers],
        "tied": {name: stored[each] for name, each in everything.items() if stored.get(each, name) != name},
        "frozen": sum(each not in stored for each in everything.values()),
    }


def named_weights(final: State) -> State:
    """Return the trained weights and the buffers of a final model, as in a `state_dict`."""
    (x, statistics, *_), trained = final["weights"], final["entries"]["trained"]
    pieces = x.split([math.prod(shape) for _, shape, _, _ in trained])
    weights = {
        name: piece.as_strided(shape, strides).to(DTYPES[dtype.removeprefix("torch.")], copy=True)
        for piece, (name, shape, strides, dtype) in zip(pieces, trained, strict=True)
    }
    weights |= dict(zip(final["entries"]["buffers"], statistics, strict=True))
    return weights | {name: weights[first] for name, first in final["entries"].get("tied", {}).items()}


def _checksums(final: State) -> list[int]:
    return [*map(checksum, packed({"weights": final["weights"]}))]
