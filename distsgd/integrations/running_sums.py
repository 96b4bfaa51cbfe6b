"""What a framework, its module and its callbacks have added up. Unlike a plain script's loop, they replay nothing."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from torch import is_tensor, nn
from torch.utils._pytree import tree_leaves

from distsgd.integrations.script_loop.plain_values import IsLiveError, packed, unpacked
from distsgd.integrations.split.side_effects import traces_of

FRAMEWORKS = {"lightning", "pytorch_lightning", "transformers", "trl", "distsgd"}
NOT_SUMS = bool, str, Path, nn.Module


class ScriptSums:
    """The numbers, tensors and containers that the training changes in the script's own objects among the `owners`."""

    def __init__(self, owners: Mapping[str, Any], model: nn.Module) -> None:
        self._owners = {key: x for key, x in owners.items() if type(x).__module__.partition(".")[0] not in FRAMEWORKS}
        self._traces = {key: traces_of(each) for key, each in self._owners.items()}
        self._shapes = {each.shape for each in model.parameters() if not nn.parameter.is_lazy(each) and each.dim() > 1}

    def state_dict(self) -> dict[str, Any]:
        return {key: sums_of(each, self._changed(key)) for key, each in self._owners.items()}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        for key, each in self._owners.items():
            load_sums(each, state.get(key, {}))

    def _changed(self, key: str) -> Iterable[str]:
        """Flags and paths belong to one start of the script, and copies of weights to the `SideState`."""
        for name, trace in traces_of(owner := self._owners[key]).items():
            is_new = trace != self._traces[key].get(name) and not isinstance(vars(owner)[name], NOT_SUMS)
            if is_new and self._shapes.isdisjoint(x.shape for x in tree_leaves(vars(owner)[name]) if is_tensor(x)):
                yield name


def sums_of(owner: Any, names: Iterable[str]) -> dict[str, Any]:
    """Return those of these attributes that are plain data."""
    found = {}
    for name in names:
        with suppress(KeyError, TypeError, RecursionError, IsLiveError):
            found[name] = packed(vars(owner)[name], {}, ())
    return found


def load_sums(owner: Any, sums: Mapping[str, Any]) -> None:
    """A list changes in place, because the script may hold it too."""
    for name, state in sums.items():
        with suppress(LookupError):
            old, new = vars(owner).get(name), unpacked(state, {})
            if type(old) is type(new) is list:
                old[:], new = new, old
            vars(owner)[name] = new
