"""Lets a torch optimizer take a step later than its schedule says, or take one that it forgets."""

import copy
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

from torch import Tensor
from torch.optim import Optimizer
from torch.utils._pytree import tree_leaves

SCHEDULED = "lr", "weight_decay", "momentum", "betas"  # what schedulers change
STRUCTURE = "state", "param_groups", "params"  # of an optimizer, and of its groups
Groups = Sequence[dict[str, Any]]


def rates_of(groups: Groups) -> list[float]:
    """Return the scheduled settings of all parameter groups."""
    return [float(number) for group in groups for key in _scheduled(group) for number in _numbers(group[key])]


@contextmanager
def using_rates(groups: Groups, rates: Sequence[float]) -> Iterator[None]:
    """Give the groups what `rates_of` has returned, for the length of a block."""
    given = iter(rates)
    before = [{key: group[key] for key in _scheduled(group)} for group in groups]
    for group, own in zip(groups, before, strict=True):
        group.update({key: _like(value, given) for key, value in own.items()})
    try:
        yield
    finally:
        for group, own in zip(groups, before, strict=True):
            group.update(own)


@contextmanager
def forgetting(optimizer: Optimizer, parameters: Iterable[Tensor] | None = None) -> Iterator[None]:
    """Enclose a step that changes only the weights. It works on copies of the state of all or of these parameters."""
    given = [each for group in optimizer.param_groups for each in group["params"]] if parameters is None else parameters
    common = [key for key in optimizer.state if not isinstance(key, Tensor)]  # MADGRAD keeps its counter there
    states = {each: optimizer.state.get(each) for each in (*given, *common)}
    with ExitStack() as stack:
        for inside in _optimizers_in(optimizer):
            stack.enter_context(forgetting(inside))
        for attributes in (vars(optimizer), *optimizer.param_groups):  # they may hold counters and statistics
            stack.callback(_replace_content, attributes, dict(attributes))
            attributes.update({key: _with_copies(value) for key, value in attributes.items() if key not in STRUCTURE})
        stack.callback(_put_back, optimizer, states)
        optimizer.state.update({each: _copied(state) for each, state in states.items() if state is not None})
        yield


def _optimizers_in(optimizer: Optimizer) -> list[Optimizer]:
    values = tree_leaves([value for key, value in vars(optimizer).items() if key not in STRUCTURE])
    return [*{id(each): each for each in values if isinstance(each, Optimizer)}.values()]


def _with_copies(value: Any) -> Any:
    """Copy plain containers, and the tensors in them that are not parameters."""
    if type(value) is dict:
        return {key: _with_copies(each) for key, each in value.items()}
    if type(value) in (list, tuple):
        return type(value)(map(_with_copies, value))
    return value.clone() if type(value) is Tensor and not value.requires_grad else value


def _replace_content(target: dict[str, Any], content: dict[str, Any]) -> None:
    target.update(content)
    for key in target.keys() - content.keys():
        del target[key]


def _put_back(optimizer: Optimizer, states: dict[Any, Any]) -> None:
    for key in [key for key in optimizer.state if not isinstance(key, Tensor) and key not in states]:
        del optimizer.state[key]
    for parameter, state in states.items():
        if state is None:
            optimizer.state.pop(parameter, None)
        else:
            optimizer.state[parameter] = state


def _copied(state: Any) -> Any:
    """Copy everything. `deepcopy` alone would copy all of a tensor of which the state has only a view."""
    if type(state) is dict:
        return {key: _copied(each) for key, each in state.items()}
    return state.clone() if isinstance(state, Tensor) else copy.deepcopy(state)


def _scheduled(group: dict[str, Any]) -> list[str]:
    return [key for key in SCHEDULED if key in group and all(map(_is_number, _numbers(group[key])))]


def _numbers(value: Any) -> Sequence[Any]:
    return value if isinstance(value, tuple | list) else [value]


def _is_number(value: Any) -> bool:
    return value.numel() == 1 if isinstance(value, Tensor) else isinstance(value, int | float)


def _like(value: Any, given: Iterator[float]) -> Any:
    if isinstance(value, tuple | list):
        return type(value)(_like(each, given) for each in value)
    number = next(given)
    if isinstance(value, Tensor):
        return value.new_full(value.shape, number)
    return value if value == number else number
