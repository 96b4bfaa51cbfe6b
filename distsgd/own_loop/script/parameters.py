"""Notices when a script changes which parameters it trains. The method's vector would not follow."""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any

from torch import Tensor, nn
from torch.optim import Optimizer

from distsgd.errors import ParametersChangedError
from distsgd.own_loop.script.flat_model import NEW_OPTIMIZER, FlatModel, is_sharded, reshard


class Roster:
    """Remembers the optimizers' parameters, and their places in the model. A check takes 0.2 us per parameter."""

    def __init__(self, optimizers: Sequence[Optimizer], flat: FlatModel) -> None:
        self.optimizers, self.flat = optimizers, flat
        self.trained = [each for each in self._in_groups() if each.requires_grad]  # the private ones too
        self._remember()

    def _in_groups(self) -> list[Tensor]:
        return [each for optimizer in self.optimizers for group in optimizer.param_groups for each in group["params"]]

    def _remember(self) -> None:
        self._given = self._in_groups()  # keeps their ids unique
        self._ids, self._flags = [*map(id, self._given)], [each.requires_grad for each in self._given]
        self._places = [*_places(self.flat.model, {*self.flat.parameters})]

    def check(self) -> None:
        given = self._in_groups()
        is_same = [*map(id, given)] == self._ids and [each.requires_grad for each in given] == self._flags
        if not (is_same and all(name in table and table[name] is value for table, name, value in self._places)):
            self._explain()
            self._remember()  # they were only renamed or regrouped

    def _explain(self) -> None:
        flat = self.flat
        reshard(flat.model)
        in_model, in_groups = {*flat.model.parameters()}, {*self._in_groups()}
        for layer, parameter in zip(flat.layers, flat.parameters, strict=True):
            if parameter not in in_model:
                raise ParametersChangedError(
                    f"the model's parameter {layer.name} was replaced or removed, as load_state_dict(assign=True) "
                    f"does, and the method still trains the old one; before that, {NEW_OPTIMIZER}"
                )
        if {each for each in in_groups if each.requires_grad} - {*self.trained}:
            raise ParametersChangedError(
                f"parameters were added or unfrozen, and the method does not know them; {NEW_OPTIMIZER}"
            )
        if not all(parameter.requires_grad for parameter in flat.parameters):
            raise ParametersChangedError(
                f"parameters were frozen, but the method would still change them; {NEW_OPTIMIZER}"
            )
        if not in_groups >= {*flat.parameters}:
            raise ParametersChangedError(
                f"parameters left the optimizer, but the method would still change them; {NEW_OPTIMIZER}"
            )


def _places(module: nn.Module, parameters: set[Tensor]) -> Iterator[tuple[Any, str, object]]:
    """Yield (table, name, value) for these parameters, and for the modules on the way to them."""
    for name, parameter in module._parameters.items():
        if parameter in parameters:
            yield module._parameters, name, parameter
    for name, child in module.named_children():
        if inside := [*_places(child, parameters)]:
            yield module._modules, name, child
            yield from inside


def overlapping(named: dict[str, Tensor]) -> tuple[str, str] | None:
    """Return the names of two parameters that share memory."""
    spans = sorted((each.data_ptr(), each.nbytes, name) for name, each in named.items() if not is_sharded(each))
    pairs = pairwise(span for span in spans if span[0] and span[1])
    return next(((one[2], other[2]) for one, other in pairs if other[0] < one[0] + one[1]), None)
