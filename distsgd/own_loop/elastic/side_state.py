"""What a training changes beside the optimizer's parameters: moving averages, frozen weights, other modules' buffers.

Fingerprints tell what has changed since the start. So a frozen base model or a reference model is never sent.
"""

from collections.abc import Callable, Mapping
from typing import Any

from torch import Tensor

from distsgd.core.elastic.packing import State
from distsgd.core.elastic.peers import PresentPeers
from distsgd.own_loop.elastic.finding_copies import Found, search
from distsgd.own_loop.gradients.wrappers import keeps_statistics
from distsgd.own_loop.mean_model.averaging import average_copies
from distsgd.own_loop.mean_model.comparing import Kind
from distsgd.own_loop.ranks.together import say
from distsgd.own_loop.script.fingerprints import fingerprint
from distsgd.own_loop.script.flat_model import local, reshard
from distsgd.own_loop.stepper import Stepper

Variables = Callable[[], Mapping[str, Any]]


class SideState:
    """That part of a worker's state. Outside the model, it only knows what the script's `variables` lead to."""

    def __init__(self, stepper: Stepper) -> None:
        self.stepper = stepper
        self.variables: Variables | None = None
        self._roots: dict[str, Any] = {}  # the variables that have led to something. Their function may have returned
        self._at_start: dict[str, list[int]] = {}  # fingerprints, by path
        self._frozen: dict[str, int] | None = None
        self._unplaced: State = {}  # what has arrived for objects that this script has not made yet
        self._said: set[str] = set()

    def watch(self, variables: Variables) -> None:
        self.variables = variables
        self._at_start = {path: _marks(each) for path, each in self._search().items()}

    def watch_frozen(self) -> None:
        if self._frozen is None:
            self._frozen = {name: fingerprint(each) for name, each in self._frozen_weights().items()}

    def forget(self) -> None:
        self.variables = None
        self._roots = {}
        self._unplaced = {}

    def changed_frozen(self) -> dict[str, Tensor]:
        """Return the model's frozen parameters that the script has updated, as it does with a teacher."""
        before = self._frozen or {}
        now = self._frozen_weights().items() if before else ()
        return {name: each for name, each in now if name in before and fingerprint(each) != before[name]}

    def state_dict(self) -> State:
        found = self._changed().items()
        own = {path: {"tensors": [*map(local, each.tensors)], "numbers": _numbers(each)} for path, each in found}
        return own | self._unplaced

    def load_state_dict(self, state: State) -> None:
        found = self._search() if state else {}
        self._unplaced = {}
        for path, saved in state.items():
            tensors = [*map(local, found[path].tensors)] if path in found else []
            if [each.shape for each in tensors] != [each.shape for each in saved["tensors"]]:
                self._unplaced[path] = saved
                continue
            for tensor, value in zip(tensors, saved["tensors"], strict=True):
                tensor.data.copy_(value)
            found[path].attributes.update(saved["numbers"])

    def name_what_is_lost(self) -> None:
        """Call this when the script trains on."""
        for path in self._unplaced:
            self._say(f"COULD NOT RESTORE {path}, which its script has not made yet. Make it before the first batch")
        self._unplaced = {}

    def average(self) -> None:
        """Give the copies of the model the workers' mean, for good. Later means of a moving average stay the same.

        With a split batch and equal weights, the first machine's copies are the script's own. The others take its
        running statistics, because theirs follow their own samples. Their shapes tell them, also in a list.
        """
        peers = self.stepper.worker.peers
        if self.variables is None or not isinstance(peers, PresentPeers):
            return
        method = self.stepper.method
        are_equal = self.stepper.reduction.is_split and (method.keeps_workers_equal or method.steps_ahead)
        shapes = {each.shape for _, module, each in self.stepper.flat.buffers() if keeps_statistics(module)}
        if are_equal and (not shapes or self.stepper.worker.size == 1):
            return
        found = self._search()
        own = {path: [len(each.tensors), self._has_changed(path, each)] for path, each in found.items()}
        with self.stepper.watch:
            tables = peers.gather(own).values()
        for path in sorted(path for path in found if any(path in each and each[path][1] for each in tables)):
            if not found[path].is_copy:
                self._say(f"finds that the training changes the buffers of {path}. They MAY DIFFER between workers")
            elif all(path in each and each[path][0] == own[path][0] for each in tables):
                self._say(f"takes {path} for a moving average of the model, and keeps it equal on all workers")
                if are_equal:
                    statistics = [each for each in found[path].tensors if each.shape in shapes]
                    average_copies(self.stepper, [statistics], Kind.BROADCAST)
                else:
                    average_copies(self.stepper, [found[path].tensors])
            else:
                self._say(f"CANNOT AVERAGE the moving average {path}, because not all processes have it")

    def _search(self) -> dict[str, Found]:
        if self.variables is None:
            return {}
        variables = self._roots | dict(self.variables())
        found = search(variables, self.stepper.flat)
        self._roots = {name: variables[name] for name in (path.partition(".")[0] for path in found)}
        return found

    def _changed(self) -> dict[str, Found]:
        return {path: each for path, each in self._search().items() if self._has_changed(path, each)}

    def _has_changed(self, path: str, found: Found) -> bool:
        """What is made later may be anything, such as a list of gradients. So then its name decides."""
        return _marks(found) != self._at_start[path] if path in self._at_start else found.is_copy and found.is_average

    def _frozen_weights(self) -> dict[str, Tensor]:
        flat = self.stepper.flat
        reshard(flat.model)
        named = flat.model.named_parameters()
        return {name: local(each) for name, each in named if not each.requires_grad and name not in flat.private}

    def _say(self, text: str) -> None:
        if text not in self._said:
            self._said.add(text)
            say(self.stepper, text)


def _marks(found: Found) -> list[int]:
    return [fingerprint(local(each)) for each in found.tensors]


def _numbers(found: Found) -> dict[str, float]:
    return {name: value for name, value in found.attributes.items() if type(value) in (int, float)}
