"""What a returning machine needs of Lightning's loops and callbacks."""

import os
from collections.abc import Callable
from typing import Any

import torch
from torch.utils._pytree import tree_map_only

from distsgd.integrations.lightning.logs import metrics_of
from distsgd.integrations.parts import by_class
from distsgd.integrations.patching import surround
from distsgd.integrations.running_sums import ScriptSums, load_sums, sums_of

FOLDER = "<folder>"  # stands for a callback's `dirpath`, which differs between machines
OF_METRICS = "_update_count", "_computed", "has_reset"  # beside their states
LATEST = "_callback_metrics", "_logged_metrics"  # such as those of the last validation


class Counters:
    """The loops' progress and the callbacks' states, such as the patience of early stopping.

    With a split batch, that includes the sums of the running epoch's logs, and the module's metrics.
    """

    def __init__(self, trainer: Any, is_split: bool = False) -> None:
        self.trainer = trainer
        self.is_split = is_split  # so the machines may accumulate different numbers of batches
        self._module = module = trainer.lightning_module
        self._results, self._connector = trainer.fit_loop.epoch_loop._results, trainer._logger_connector
        self._unplaced: dict[str, Any] = {}  # the sums of values that this start of the script has not logged yet
        self._epoch = -1  # of those
        if is_split:
            stateless = [each for each in trainer.callbacks if not each.state_dict()]
            self._own = ScriptSums(by_class(stateless) | {"": module}, module)
            surround(self._results, "update_metrics", self._after_earlier_sums)

    def state_dict(self) -> dict[str, Any]:
        epochs = self.trainer.fit_loop.epoch_loop
        callbacks = {each.state_key: _moved(each.state_dict(), _folder(each), FOLDER) for each in self._callbacks()}
        progress = [each.state_dict() for each in self._progress()]
        state = {"progress": progress, "stepped": epochs._batches_that_stepped, "callbacks": callbacks}
        if self.is_split:
            sums = {key: sums_of(each, [*each._reductions, *OF_METRICS]) for key, each in self._metrics().items()}
            state["sums"] = self._waiting | sums, self._own.state_dict(), sums_of(self._connector, LATEST)
            state["accumulation"] = self.trainer.accumulate_grad_batches
        return state

    def load_state_dict(self, state: dict[str, Any]) -> None:
        loop, device = self.trainer.fit_loop, self.trainer.strategy.root_device
        for each, saved in zip(self._progress(), state["progress"], strict=True):
            each.load_state_dict(saved)
        loop.epoch_loop._batches_that_stepped = state["stepped"]
        fetcher, batches = loop._data_fetcher, loop.epoch_loop.batch_progress
        if state.get("accumulation", own := self.trainer.accumulate_grad_batches) != own:
            for each in (batches.current, batches.total):
                vars(each).update(dict.fromkeys(vars(each), each.completed * own // state["accumulation"]))
            batches.is_last_batch = False
        if batches.current.ready == batches.current.completed and not batches.is_last_batch:
            batches.increment_ready()  # it was saved between two batches, and Lightning has fetched the next one
            batches.is_last_batch = batches.current.ready == fetcher.length
        if fetcher.length is not None:
            fetcher.fetched, fetcher.done = batches.current.ready, batches.is_last_batch
        for each in self._callbacks():
            if saved := state["callbacks"].get(each.state_key):
                saved = tree_map_only(torch.Tensor, lambda x: x if x.dim() else x.to(device), saved)
                each.load_state_dict(_moved(saved, FOLDER, _folder(each)))
        if self.is_split and "sums" in state:
            self._load_sums(*state["sums"])

    def _load_sums(self, sums: dict[str, Any], own: dict[str, Any], latest: dict[str, Any]) -> None:
        self._unplaced, self._epoch = dict(sums), self.trainer.current_epoch
        for key, each in self._metrics().items():
            load_sums(each, self._unplaced.pop(key, {}))
        self._own.load_state_dict(own)
        load_sums(self._connector, latest)
        if self.trainer.fit_loop.epoch_loop.batch_progress.current.completed:
            self._connector._first_loop_iter = False  # otherwise Lightning clears the sums

    def _after_earlier_sums(self, update: Callable[..., None], key: str, *arguments: Any) -> None:
        load_sums(self._results[key], self._waiting.pop(key, {}))
        update(key, *arguments)

    @property
    def _waiting(self) -> dict[str, Any]:
        return self._unplaced if self._epoch == self.trainer.current_epoch else {}

    def _metrics(self) -> dict[str, Any]:
        """Lightning keeps each logged value in one."""
        return metrics_of(self._module) | dict(self._results)

    def set_steps(self, steps: int) -> None:
        """Set `global_step` on a machine that gets only the final model."""
        epochs = self.trainer.fit_loop.epoch_loop
        automatic = epochs.automatic_optimization.optim_progress.optimizer.step
        for each in (automatic, epochs.manual_optimization.optim_step_progress):
            each.total.ready = each.total.completed = steps

    def _callbacks(self) -> list[Any]:
        """A timer is left out, because it never has the same state on two machines."""
        return [each for each in self.trainer.callbacks if type(each).__name__ != "Timer"]

    def _progress(self) -> list[Any]:
        loop = self.trainer.fit_loop
        epochs = loop.epoch_loop
        steps = epochs.automatic_optimization.optim_progress, epochs.manual_optimization.optim_step_progress
        return [loop.epoch_progress, epochs.batch_progress, epochs.scheduler_progress, *steps]


def _folder(callback: Any) -> str:
    return os.fspath(getattr(callback, "dirpath", None) or FOLDER)


def _moved(state: Any, old: str, new: str) -> Any:
    if isinstance(state, dict):
        return type(state)({_moved(key, old, new): _moved(each, old, new) for key, each in state.items()})
    return new + state.removeprefix(old) if isinstance(state, str) and state.startswith(old) else state
