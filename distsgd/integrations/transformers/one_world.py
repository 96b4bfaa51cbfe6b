"""Runs a method under a `Trainer` whose process group spans all machines."""

import copy
import time
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import torch
from transformers import TrainerCallback

from distsgd.core.real.last_step import LastStep
from distsgd.integrations import one_world
from distsgd.integrations.patching import patched, surround
from distsgd.participant.optimizer import DistributedOptimizer, participant_of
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


class OneWorldTrainer(TrainerCallback):
    """The part of a `Distribution` without `elastic`. `optimizer` is that of the last `train()`."""

    def __init__(self, trainer: Any, wrap: Callable[..., DistributedOptimizer]) -> None:
        self.trainer = trainer
        self.wrap = wrap
        self.optimizer: DistributedOptimizer | None = None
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

    def start(self, total: int) -> DistributedOptimizer:
        assert self.optimizer is not None
        return self.optimizer

    def on_train_begin(self, args: Any, state: Any, *_: Any, **__: Any) -> None:
        assert self.optimizer is not None
        participant = participant_of(self.optimizer)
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
        is_local = is_training and self.optimizer is not None and participant_of(self.optimizer).takes_local_steps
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
        trainer.optimizer = self.optimizer = self.wrap(trainer.optimizer, trainer.model)
        return self.optimizer


def _sending_only_differences(prepare_model: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    with one_world.sending_only_differences():
        return prepare_model(*args, **kwargs)
