"""Holds back what `training_step` logs of a machine's samples, and logs the values of whole batches instead."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from numbers import Real
from typing import Any, NamedTuple

import torch

from distsgd.integrations.patching import patched
from distsgd.integrations.split.passes import Passes
from distsgd.integrations.split.side_effects import trace_of

WATCHED_PASSES = 4  # in which other changes of the module are looked for
MOST_COUNTS = 1024  # in one state of a metric. They travel in each step


class Call(NamedTuple):
    """The arguments of `log`, without the name and a number."""

    metric: Any = None
    arguments: tuple[Any, ...] = ()
    options: Mapping[str, Any] = {}


class TrainingLogs:
    """Those of one training. The states of torchmetrics that add up belong to them."""

    def __init__(self, trainer: Any, passes: Passes) -> None:
        self.trainer = trainer
        self.passes = passes
        self._module = module = trainer.lightning_module
        self._metrics = {name: each for name, each in module.named_modules() if hasattr(each, "_reductions")}
        self._calls: dict[str, Call] = {}  # the last one with each name
        self._passes = 0
        passes.options.has_logs = True
        passes.options.logged.append("what training_step logs")

    @contextmanager
    def around_pass(self) -> Iterator[None]:
        self._passes += 1
        members = self._members() if self._passes <= WATCHED_PASSES else {}
        updates = {name: each._update_count for name, each in self._metrics.items()}
        holds = self.passes.holds_logs
        states = {name: _copied_state(each) for name, each in self._metrics.items() if holds and _adds_up(each)}
        with patched(self._module, {"log": partial(self._hold, self._module.log)} if holds else {}):
            yield
        updated = [name for name, each in self._metrics.items() if each._update_count != updates[name]]
        for name in (name for name in updated if name in states):
            self._take_back(name, states[name], updates[name])
        kept = [name for name, each in self._members().items() if each != members.get(name)] if members else []
        for name in [*kept, *(name for name in updated if not _adds_up(self._metrics[name]))]:
            if f"self.{name}" not in self.passes.options.partial:
                self.passes.options.partial.append(f"self.{name}")

    def _members(self) -> dict[str, object]:
        return {name: trace_of([each]) for name, each in vars(self._module).items() if not name.startswith("_")}

    def _hold(self, log: Callable[..., None], name: str, value: Any, *arguments: Any, **options: Any) -> None:
        is_metric = any(value is each for each in self._metrics.values())
        if not (is_metric or isinstance(value, Real) or (torch.is_tensor(value) and value.numel() == 1)):
            log(name, value, *arguments, **options)
            return
        if (current := self.passes.current) is not None:
            current.values[name] = 0.0 if is_metric else torch.as_tensor(value).detach().reshape(())
            if options.get("batch_size") in (None, current.samples):
                options.pop("batch_size", None)
        self._calls[name] = Call(value if is_metric else None, arguments, options)

    def _take_back(self, name: str, before: dict[str, Any], updates: int) -> None:
        metric = self._metrics[name]
        if current := self.passes.current:
            current.counts |= {f"{name}.{key}": getattr(metric, key) - each for key, each in before.items()}
        vars(metric).update(before, _update_count=updates, _computed=None)

    def log_whole_batches(self) -> None:
        """Call this once the step is complete. Each process logs the batches that it would have had alone."""
        passes = self.passes
        trainer = self.trainer
        connector = trainer._logger_connector
        begins_epoch = trainer.fit_loop.epoch_loop.batch_progress.current.completed < trainer.accumulate_grad_batches
        with patched(self._module, {"_current_fx_name": "training_step"}):
            for logs in passes.split.whole_logs():
                if logs.batch // passes.accumulated != trainer.local_rank % passes.shape.processes:
                    continue
                for name, metric in self._metrics.items():
                    if all(f"{name}.{key}" in logs.counts for key in metric._reductions) and metric._reductions:
                        _add(metric, {key: logs.counts[f"{name}.{key}"] for key in metric._reductions})
                size = passes.work.sizes[logs.batch] if passes.data.order else None  # a stream is never cut
                for name, value in logs.values.items():
                    metric, arguments, options = self._calls.get(name, Call())
                    logged = value if metric is None else metric
                    with patched(connector, {"_first_loop_iter": begins_epoch, "_current_fx": None}):
                        self._module.log(name, logged, *arguments, **{"batch_size": size, **options})
                    begins_epoch = False  # Lightning has now forgotten the last epoch's values


def _adds_up(metric: Any) -> bool:
    states = ((getattr(metric, key), getattr(each, "__name__", "")) for key, each in metric._reductions.items())
    return all(torch.is_tensor(each) and each.numel() <= MOST_COUNTS and how == "dim_zero_sum" for each, how in states)


def _copied_state(metric: Any) -> dict[str, Any]:
    return {key: getattr(metric, key).detach().clone() for key in metric._reductions}


def _add(metric: Any, counts: dict[str, Any]) -> None:
    """Do what a call with the whole batch would have done."""
    before = {key: getattr(metric, key) for key in counts}
    added = {key: each.new_tensor(counts[key]) for key, each in before.items()}
    metric._update_count += 1
    if metric._forward_cache is not None:  # the value of this batch alone
        with patched(metric, added | {"_to_sync": False, "_computed": None}):
            metric._forward_cache = metric.compute()
    vars(metric).update({key: before[key] + added[key] for key in counts}, _computed=None)
