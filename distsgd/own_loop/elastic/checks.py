"""Refuses what cannot go on without a worker, and what a returning worker would not get."""

import re
import zlib
from collections.abc import Iterable, Sequence
from typing import Any

import torch
from torch.optim import Optimizer

from distsgd.core.joined import Outcome
from distsgd.core.survival import check_survives
from distsgd.errors import LoopError, require
from distsgd.own_loop.diagnosis.checks import FROZEN
from distsgd.own_loop.diagnosis.warning import warn
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.method import Method
from distsgd.own_loop.script.fingerprints import checksum
from distsgd.own_loop.script.flat_model import FlatModel, local
from distsgd.own_loop.storage.model_state import plain_names
from distsgd.own_loop.storage.placing import KERNEL_SWITCHES

MOST_GROUPS = 10  # of frozen parameters with a checksum of their own. Every record of a worker holds them


def check_fit(method: Method) -> None:
    name = f"method={method.name}(...)" if method.name == type(method.algorithm).__name__ else f'method="{method.name}"'
    check_survives(method.algorithm, method.compression is not None, name, "elastic", "True")


def not_handed_over(flat: FlatModel, optimizers: Sequence[Optimizer]) -> dict[str, object]:
    """Describe what each worker must build in the same way. Frozen weights are not sent, because they may be huge."""
    trained = {*flat.parameters}
    named = flat.model.named_parameters()
    sums = {name: checksum(local(each)) for name, each in named if each not in trained and name not in flat.private}
    groups = _groups(dict(zip(map(plain_names(flat.model), sums), sums.values(), strict=True)))
    return {
        "optimizer": ", ".join(type(each).__name__ for each in optimizers),
        **_optimizer_settings(optimizers),
        **{f"{FROZEN} {name}": _values(group) for name, group in groups.items()},  # a refusal names the first key
        "frozen parameters": _values([*sums.values()]),
    }


def _values(checksums: list[int]) -> str:
    return f"values with the checksum {zlib.crc32(repr(checksums).encode()):08x}"


def _groups(checksums: dict[str, int]) -> dict[str, list[int]]:
    """Join the tensors of numbered layers, and then those in the middle. New heads and embeddings lie at the ends."""
    groups: dict[str, list[int]] = {}
    for name, each in checksums.items():
        group = re.sub(r"\.\d+\..*", ".*", name) if len(checksums) > MOST_GROUPS else name
        groups.setdefault(group, []).append(each)
    if len(groups) > MOST_GROUPS:
        middle = [*groups][MOST_GROUPS // 2 - 1 : -MOST_GROUPS // 2]
        groups[f"between {middle[0]} and {middle[-1]}"] = [each for name in middle for each in groups.pop(name)]
    return groups


def _optimizer_settings(optimizers: Sequence[Optimizer]) -> dict[str, str]:
    """A schedule may have changed the groups of an optimizer that has a state, so then only its defaults count."""
    found = {}
    for place, optimizer in enumerate(optimizers):
        name = f"optimizer {place}" if len(optimizers) > 1 else "optimizer"
        groups: dict[int | None, Any] = {} if optimizer.state else dict(enumerate(optimizer.param_groups))
        for group, values in {None: optimizer.defaults, **groups}.items():
            for key in sorted(optimizer.defaults.keys() & values.keys() - KERNEL_SWITCHES):
                if (text := _as_text(values.get(f"initial_{key}", values[key]))) is not None:
                    found[f"{key} of the {name}" + ("" if group is None else f"'s group {group}")] = text
    return found


def _as_text(value: object) -> str | None:
    if isinstance(value, tuple | list):
        return f"({' '.join(str(_as_text(each)) for each in value)})"
    if value is None or isinstance(value, bool | str):
        return str(value)
    is_number = isinstance(value, int | float) or (isinstance(value, torch.Tensor) and value.numel() == 1)
    return f"{float(value):.6g}" if is_number else None  # type: ignore[arg-type]


def check_shared(shared: Sequence[Any], optimizers: Sequence[Optimizer]) -> None:
    for each in shared:
        has_state = hasattr(each, "state_dict") and hasattr(each, "load_state_dict")
        is_data = isinstance(each, Iterable) and not isinstance(each, torch.nn.Module)
        problem, remedy = "would give all workers the same batches", "leave it out, and choose batches by step and rank"
        require(not (has_state and is_data), "shared", type(each).__name__, problem, remedy)
        require(has_state, "shared", type(each).__name__, "needs the methods state_dict and load_state_dict")
    has_scheduler = any(hasattr(each.step, "_wrapped_by_lr_sched") for each in optimizers)
    if has_scheduler and not any(hasattr(each, "optimizer") for each in shared):
        warn("a returning worker would restart its schedule; write steps(total, scheduler)")


def check_step(membership: ElasticLoop, has_scaler: bool) -> None:
    if not membership.takes_part:
        if membership.place.joined:
            membership.place.joined.report(Outcome.REFUSED)
        raise LoopError("with elastic, workers join in steps(); write: for step in optimizer.steps(total)")
    request = membership.stepper.request
    averages_gradients = request is not None and request.mean_over is not None
    if has_scaler and averages_gradients and not any(isinstance(x, torch.GradScaler) for x in membership.shared):
        raise LoopError("a returning worker would scale its gradients differently; write steps(total, scaler)")
