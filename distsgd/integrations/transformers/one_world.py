"""Runs a method under a `Trainer` whose process group spans all machines."""

import copy
import time
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import torch

from distsgd.algorithms.worker import Algorithm
from distsgd.core.real.last_step import LastStep
from distsgd.integrations import one_world
from distsgd.integrations.parts import with_length, with_outside
from distsgd.integrations.patching import patched, surround
from distsgd.integrations.transformers.distribution import Distribution
from distsgd.participant.optimizer import DistributedOptimizer
from distsgd.participant.plan import Plan


class Preemption:
    """The wish to stop that `enable_jit_checkpoint` has after a signal. Its timer no longer starts the save."""

    number: int | None = 0

    def __init__(self, callback: Any) -> None:
        self._signalled = callback.jit_manager
        self._saver = callback.jit_manager = copy.copy(callback.jit_manager)

    def wait(self, timeout_s: float | None = None) -> bool:
        time.sleep(timeout_s or 0)
        return bool(self._signalled.is_checkpoint_requested)

    def save_now(self) -> None:
        self._signalled.is_checkpoint_requested = False
        self._saver.is_checkpoint_requested = True


class OneWorldTrainer(Distribution):
    """A `Distribution` without `elastic`."""

    def __init__(self, trainer: Any, method: str | Algorithm, settings: Mapping[str, Any]) -> None:
        super().__init__(trainer)
        self.method = method
        self.settings = settings
        self._preemption: Preemption | None = None
        self._last_step: LastStep | None = None
        surround(trainer, "create_optimizer", self._create_optimizer)
        if trainer.args.world_size == 1:
            return
        for each in trainer.callback_handler.callbacks:
            if getattr(each, "jit_manager", None):
                self._preemption = Preemption(each)
        surround(trainer.accelerator, "prepare_model", _sending_only_differences)
        surround(trainer, "_inner_training_loop", self._without_waiting)
        surround(trainer, "compute_loss", self._with_local_metrics)

    def on_train_begin(self, args: Any, state: Any, *_: Any, **__: Any) -> None:
        super().on_train_begin()
        participant = self.participant
        participant.begin(Plan(total=state.max_steps))
        if participant.takes_local_steps and args.world_size > 1:  # or they would count their tokens together
            args.average_tokens_across_devices = False
        if self._preemption:
            self._last_step = participant.processes.last_step(lambda: state.global_step, self._preemption)

    def on_step_end(self, *_: Any, **__: Any) -> None:
        if self._preemption and self._last_step and self._last_step.is_at(self.trainer.state.global_step):
            self._preemption.save_now()

    def on_train_end(self, *_: Any, **__: Any) -> None:
        assert self.optimizer is not None
        self.optimizer.finish()

    def _without_waiting(self, train: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        arguments = self.trainer.args
        arguments.save_on_each_node |= not one_world.is_shared(Path(arguments.output_dir))
        with patched(arguments, {"average_tokens_across_devices": arguments.average_tokens_across_devices}):
            return train(*args, **kwargs)

    def _with_local_metrics(self, compute_loss: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        is_training = self.trainer.model.training and torch.is_grad_enabled()
        is_local = is_training and self.optimizer is not None and self.participant.takes_local_steps
        with one_world.with_local_metrics(self.trainer.accelerator) if is_local else nullcontext():
            return compute_loss(*args, **kwargs)

    def _create_optimizer(self, create: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        trainer, last = self.trainer, self.optimizer
        if last is not None:
            (inner,) = last.optimizers
            if trainer.optimizer is last:  # the script has called this before train()
                return last
            if getattr(trainer.optimizer, "optimizer", None) is last:  # a second train() finds Accelerate's wrapper
                trainer.optimizer = inner
        create(*args, **kwargs)
        model = with_outside(trainer.model, trainer.optimizer)
        settings = with_length(self.method, self.settings, self._total)
        trainer.optimizer = self.optimizer = DistributedOptimizer(trainer.optimizer, model, self.method, **settings)
        return self.optimizer


def _sending_only_differences(prepare_model: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    with one_world.sending_only_differences():
        return prepare_model(*args, **kwargs)
