"""Lets Lightning compute only this machine's quota of each step.

Lightning still counts its own batches. Each but the last gets one pass or none, and the last gets all that are left.
"""

import copy
import math
from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any

import torch
from torch import Tensor

from distsgd.errors import require_shareable
from distsgd.integrations.elastic.loader import PLACEHOLDER
from distsgd.integrations.lightning.logs import TrainingLogs
from distsgd.integrations.patching import surround
from distsgd.integrations.split.passes import Passes
from distsgd.split_batch.messages import GROW


def in_steps(settings: Mapping[str, Any]) -> dict[str, object]:
    """Convert those that count batches, because machines may accumulate different numbers of them."""
    found = dict(settings)
    accumulation = found.pop("accumulate_grad_batches")
    for name in ("limit_train_batches", "val_check_interval"):
        if isinstance(found[name], int):
            found[name] = f"the batches of {found[name] / accumulation:g} steps"
    return found


class SplitFit:
    """A trainer's split batch. `begin_step` makes it take part in the next step."""

    passes: Passes

    def __init__(self, trainer: Any, begin_step: Callable[[], None]) -> None:
        self.trainer = trainer
        self.begin_step = begin_step
        self._epochs = trainer.fit_loop.epoch_loop
        self._batch: Any = None  # of the last pass. Callbacks get it again with its output, in place of another's
        self._output: Any = None
        surround(trainer.precision_plugin, "convert_input", self._real_batch)
        surround(trainer.strategy, "training_step", self._look_at_loss)
        surround(self._epochs.automatic_optimization, "run", self._unless_passed_over)

    def begin(self, passes: Passes) -> None:
        trainer = self.trainer
        kinds = {type(each).__name__ for each in (*trainer.callbacks, trainer.fit_loop._data_fetcher)}
        obstacles = {
            "manual optimization": not trainer.lightning_module.automatic_optimization,
            "reload_dataloaders_every_n_epochs": trainer.reload_dataloaders_every_n_epochs,
            "GradientAccumulationScheduler": "GradientAccumulationScheduler" in kinds,
            "a training_step that takes dataloader_iter": "_DataLoaderIterDataFetcher" in kinds,
        }
        for name, is_there in obstacles.items():
            require_shareable(not is_there, "--batch", "split", f"cannot work with {name}", GROW)
        self.passes = passes
        self._logs = TrainingLogs(trainer, passes)

    def time_passes(self) -> None:
        for batch in self.passes.trial():
            self._compute(batch)

    def complete_step(self) -> None:
        """Take the passes that are left after Lightning's last batch."""
        while self.passes.left or not self.passes.is_complete():
            self._compute(self.passes.take())
        self._logs.log_whole_batches()

    def _real_batch(self, convert: Callable[[Any], Any], batch: Any) -> Any:
        """Lightning does this first with a batch. Counters are handed over as they are once it has counted that."""
        if batch is not PLACEHOLDER:
            return convert(batch)
        trainer = self.trainer
        passes = self.passes
        progress = self._epochs.batch_progress
        progress.increment_ready()
        self.begin_step()
        if not passes.split.has_work:
            length = trainer.num_training_batches
            place = progress.current.ready - 1
            if place >= length:  # with max_steps, Lightning resumes a finished epoch with a step on one more batch
                place = 0
                length = 1
            trainer.optimizers[0].zero_grad()
            passes.open(trainer.current_epoch, place, length if length < math.inf else None)
        is_passed_over = passes.left == 1 and trainer.fit_loop._should_accumulate()
        progress.current.ready -= 1
        progress.total.ready -= 1
        passes.current = None
        if not is_passed_over or self._output is None:
            self._batch = passes.read_ahead(1)[0] if is_passed_over else passes.take()
        return convert(copy.copy(self._batch))

    def _unless_passed_over(self, run: Callable[..., Any], *arguments: Any) -> Any:
        if self.passes.current is not None:
            self._output = self._logs.with_whole_numbers(run(*arguments))
        elif self._output is None:
            with torch.no_grad():
                self._output = self._epochs.automatic_optimization._training_step(arguments[-1]).asdict()
        return self._output

    def _look_at_loss(self, training_step: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        output = self._logs.take_pass(lambda: training_step(*arguments, **options))
        if isinstance(loss := output.get("loss") if isinstance(output, Mapping) else output, Tensor):
            self.passes.look_at(loss)
        return output

    @torch.enable_grad()
    def _compute(self, batch: Any) -> None:
        trainer = self.trainer
        module = trainer.lightning_module
        before_transfer = getattr(module, "_on_before_batch_transfer", module.on_before_batch_transfer)
        batch = before_transfer(trainer.precision_plugin.convert_input(batch), 0)
        batch = trainer.strategy.batch_to_device(batch)
        trainer._logger_connector.on_batch_start(batch)
        arguments = self._epochs._build_kwargs(OrderedDict(), batch, self._epochs.batch_idx)
        result = self._epochs.automatic_optimization._training_step(arguments)
        if result.closure_loss is not None:
            trainer.strategy.backward(result.closure_loss, trainer.optimizers[0])
