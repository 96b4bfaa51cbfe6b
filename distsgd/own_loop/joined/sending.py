"""Answers `distsgd fetch` during the training, which only waits for a copy of the model on the local disk."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial

from distsgd.core.elastic import seats
from distsgd.core.elastic.packing import State
from distsgd.core.elastic.shelf import Shelf
from distsgd.core.elastic.stored_states import write_state
from distsgd.core.meeting.store import as_json
from distsgd.core.network.streams import reason
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.steps import plain_arithmetic
from distsgd.own_loop.storage import pretrained
from distsgd.own_loop.storage.model_state import frozen_keys, join_shards, unwrapped_state

FOR_FOLDER = "-folder"  # ends the label of a request for all that `from_pretrained` needs


class Sender:
    """A worker's side of `distsgd fetch`. All its processes call `send` together."""

    def __init__(self, loop: ElasticLoop, averaged: Callable[[], AbstractContextManager[None]]) -> None:
        self.loop = loop
        self.averaged = averaged
        self._answered: set[str] = set()

    @property
    def requests(self) -> list[str]:
        """The labels of those that still need an answer."""
        known = self.loop.place.seats
        return [each for each in known.fetches if each not in self._answered] if known else []

    def send(self, labels: Sequence[str]) -> None:
        loop = self.loop
        with loop.stepper.watch:
            labels = loop.local.of_first(labels)
        self._answered.update(labels)
        with loop.alone(), self.averaged(), plain_arithmetic(loop.stepper.flat.device):
            for label in labels:
                state, about = self._answer(label.endswith(FOR_FOLDER))
                if loop.local.rank == 0:
                    self._upload(f"{seats.FETCHED}/{label}", state, about)

    def _answer(self, is_for_folder: bool) -> tuple[State, State]:
        """Frozen weights are left out, unless the folder needs them."""
        loop = self.loop
        model = loop.stepper.flat.model
        with loop.stepper.watch:
            folder = loop.local.of_first(pretrained.described(loop.stepper.flat) if loop.local.rank == 0 else {})
        weights = unwrapped_state(model)
        frozen = {*frozen_keys(weights, model)}
        wanted = weights.keys() - frozen
        if is_for_folder:
            wanted = {name for keys in folder.get("keys", {}).values() for name in keys.values()}
            wanted -= {*folder.get("tensors", ())}
        weights = {key: value for key, value in weights.items() if key in wanted}
        join_shards(weights, keep=loop.local.rank == 0)
        about = {"step": loop.worker.step, "frozen": len(frozen), "is_pretrained": "keys" in folder}
        if is_for_folder:
            return {"weights": weights, "pretrained": folder}, about | {"is_for_folder": True}
        return weights, about

    def _upload(self, key: str, state: State, about: State) -> None:
        store = self.loop.place.store
        try:
            upload = partial(write_state, store, key, Shelf().put(state).pieces(), **about)
        except OSError as error:
            problem = f"cannot send its model, because TMPDIR has no room for a copy ({reason(error)})"
            self.loop.peer.say(problem)
            upload = partial(store.put, key, as_json({"problem": f"machine {self.loop.worker.rank} {problem}"}))
        self.loop.uploads.add(f"{store}/{key}", about["step"], upload)
