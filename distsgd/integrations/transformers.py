"""Any method under Hugging Face's `Trainer`, or one of its subclasses."""

import copy
import weakref
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial, wraps
from pathlib import Path
from typing import Any

import torch
from transformers import Trainer, TrainerCallback
from transformers.trainer import OPTIMIZER_NAME, SCHEDULER_NAME

from distsgd.algorithms.worker import Algorithm
from distsgd.errors import require
from distsgd.integrations import checks, rank_files
from distsgd.integrations.preemption import LastStep
from distsgd.own_loop.optimizer import DistributedOptimizer
from distsgd.own_loop.short_runs import warn_if_too_short
from distsgd.own_loop.together import together


def distribute(trainer: Trainer, method: str | Algorithm = "allreduce", **settings: Any) -> "Distribution":
    """Make a trainer use a method. The arguments are those of `DistributedOptimizer`.

    >>> distribute(trainer, "diloco", period=100)

    The trainer then evaluates and saves the workers' average, and `train()` leaves it in the model.
    """
    require(isinstance(trainer, Trainer), "trainer", type(trainer).__name__, "must be a transformers.Trainer")
    is_first = not any(isinstance(each, Distribution) for each in trainer.callback_handler.callbacks)
    require(is_first, "trainer", ..., "is already distributed", "call distribute() once for each trainer")
    checks.check_settings(settings)
    for key in ("deepspeed", "fsdp"):
        if value := getattr(trainer.args, key):
            checks.check_backend(key, value, key.upper())
    backend = trainer.accelerator.distributed_type.name
    checks.check_backend("distributed_type", backend, backend)
    return Distribution(trainer, partial(DistributedOptimizer, method=method, **settings))


class Distribution(TrainerCallback):
    """Connects one trainer to a method. `optimizer` is the `DistributedOptimizer` of its last `train()`.

    Callbacks cannot replace the optimizer or act before an evaluation, so this also wraps methods of the trainer.
    """

    def __init__(self, trainer: Any, wrap: Callable[..., DistributedOptimizer]) -> None:
        self.trainer, self.wrap = trainer, wrap
        self.optimizer: DistributedOptimizer | None = None
        self._scaler_state: dict[str, Any] | None = None
        self._last_step: LastStep | None = None
        self._signalled: Any = None
        self._saver: Any = None
        for each in trainer.callback_handler.callbacks if trainer.args.world_size > 1 else ():
            if manager := getattr(each, "jit_manager", None):  # with enable_jit_checkpoint, each rank has its own timer
                self._signalled = manager  # its timer no longer starts the save
                self._saver = each.jit_manager = copy.copy(manager)
        trainer.callback_handler.callbacks.insert(0, self)  # the others must find the final model in on_train_end
        for name, around in {
            "create_optimizer": self._create_optimizer,
            "evaluate": self._on_the_average,
            "predict": self._on_the_average,
            "save_model": self._saving,
            # There is no hook before loading, and on_save comes after the older checkpoints are deleted.
            "_save_optimizer_and_scheduler": self._save,
            "_load_optimizer_and_scheduler": self._load,
            "_load_best_model": self._load_best_model,
        }.items():
            original = getattr(trainer, name)
            setattr(trainer, name, wraps(original)(partial(around, original)))
        handler = trainer.callback_handler  # some callbacks save the model by themselves
        handler.on_save = partial(self._saving, handler.on_save)

    def on_train_begin(self, *_: Any, **__: Any) -> None:
        if self._scaler_state and (scaler := self.trainer.accelerator.scaler):  # Trainer has loaded that of rank 0
            scaler.load_state_dict(self._scaler_state)
        self._scaler_state = None
        if self.optimizer is not None:
            warn_if_too_short(self.optimizer._stepper, self.trainer.state.max_steps)
            if self._signalled:
                self._await_preemption(self.optimizer)

    def on_step_end(self, *_: Any, **__: Any) -> None:
        if self._last_step and self._last_step.is_reached(self.trainer.state.global_step):
            self._signalled.is_checkpoint_requested, self._saver.is_checkpoint_requested = False, True

    def on_train_end(self, *_: Any, **__: Any) -> None:
        assert self.optimizer is not None
        self.optimizer.finish()
        if self._last_step:
            self._last_step.close()

    def _await_preemption(self, optimizer: DistributedOptimizer) -> None:
        stepper, is_wanted = optimizer._stepper, partial(getattr, self._signalled, "is_checkpoint_requested")
        mesh, step = stepper.worker.mesh, self.trainer.state.global_step
        self._last_step = LastStep(stepper.watch.store, mesh.rank, mesh.ranks, step, is_wanted)
        weakref.finalize(optimizer, self._last_step.close)  # if the training fails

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

    def _on_the_average(self, call: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        with nullcontext() if self.optimizer is None else self.optimizer.averaged():
            return call(*args, **kwargs)

    def _saving(self, call: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        with nullcontext() if self.optimizer is None else self.optimizer._averaged(only_reads=True):
            return call(*args, **kwargs)

    def _load_best_model(self, load: Callable[[], None]) -> None:
        if self.optimizer is not None:
            self.optimizer._stepper.has_told_of_saving = True  # peft reads the state_dict in order to load one
        load()

    def _save(self, save: Callable[[str], None], output_dir: str) -> None:
        assert self.optimizer is not None
        scaler = self.trainer.accelerator.scaler
        state = {"optimizers": [self.optimizer.state_dict()], "scaler": scaler and scaler.state_dict()}
        rank_files.save(self.optimizer, Path(output_dir), state)
        if not self.trainer.args.should_save:
            self.optimizer.state_dict()  # Trainer calls it on the other ranks, and a worker's processes must agree
        save(output_dir)

    def _load(self, load: Callable[[str | None], None], checkpoint: str | None) -> None:
        """Load this rank's state. Trainer would put the whole optimizer.pt onto every GPU."""
        assert self.optimizer is not None
        if checkpoint is None or not all(Path(checkpoint, name).exists() for name in (OPTIMIZER_NAME, SCHEDULER_NAME)):
            load(checkpoint)
            return
        folder = Path(checkpoint)
        own = rank_files.load(self.optimizer, folder)
        with together(self.optimizer._stepper, f"load from {folder}"):
            if not own:
                shared = torch.load(folder / OPTIMIZER_NAME, map_location="cpu", weights_only=True, mmap=True)
                own = {"optimizers": [rank_files.own_part(shared, self.trainer.args.process_index)]}
            schedule = torch.load(folder / SCHEDULER_NAME, map_location="cpu", weights_only=True)
        self.optimizer.load_state_dict(*own["optimizers"])
        self.trainer.lr_scheduler.load_state_dict(schedule)
        self._scaler_state = own.get("scaler")
