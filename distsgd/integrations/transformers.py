"""Any method under Hugging Face's `Trainer`, or one of its subclasses."""

import copy
import weakref
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any

import torch
from transformers import Trainer, TrainerCallback
from transformers.trainer import OPTIMIZER_NAME, SCHEDULER_NAME

from distsgd.algorithms.worker import Algorithm
from distsgd.errors import require
from distsgd.integrations import checks, one_world, rank_files
from distsgd.integrations.elastic.team import Team, is_elastic
from distsgd.integrations.elastic.trainer import ElasticTrainer
from distsgd.integrations.parts import patched, surround, surround_all, with_length
from distsgd.integrations.preemption import LastStep
from distsgd.own_loop.optimizer import DistributedOptimizer
from distsgd.own_loop.short_runs import warn_if_too_short
from distsgd.own_loop.together import together


def distribute(trainer: Trainer, method: str | Algorithm = "allreduce", **settings: Any) -> "Distribution":
    """Make a trainer use a method. The arguments are those of `DistributedOptimizer`.

    >>> distribute(trainer, "diloco", period=100)

    The trainer then evaluates and saves the workers' average, and `train()` leaves it in the model.
    With `elastic`, each machine starts the script by itself, and `rank` and `workers` count machines.
    The data is then shared out among them, unless each has its `own_data=True`.
    """
    require(isinstance(trainer, Trainer), "trainer", type(trainer).__name__, "must be a transformers.Trainer")
    remedy = "call distribute() once for each trainer"
    require(not is_distributed(trainer), "trainer", ..., "is already distributed", remedy)
    team = Team(method, settings) if is_elastic(settings) else None
    for key in ("deepspeed",) if team else ("deepspeed", "fsdp"):
        if value := getattr(trainer.args, key):
            checks.check_backend(key, value, key.upper())
    checks.check_accelerator(trainer.accelerator, team is not None)
    if team is None:
        checks.check_settings(settings)

    def wrap(optimizer: Any, model: Any) -> DistributedOptimizer:
        steps = max(trainer.state.max_steps, 0) or trainer.args.max_steps
        return DistributedOptimizer(optimizer, model, method, **with_length(method, settings, steps))

    return Distribution(trainer, wrap, team)


def is_distributed(trainer: Trainer) -> bool:
    return any(isinstance(each, Distribution) for each in trainer.callback_handler.callbacks)


class Distribution(TrainerCallback):
    """Connects one trainer to a method. `optimizer` is the `DistributedOptimizer` of its last `train()`.

    Callbacks cannot replace the optimizer or act before an evaluation, so this also wraps methods of the trainer.
    """

    def __init__(self, trainer: Any, wrap: Callable[..., DistributedOptimizer], team: Team | None = None) -> None:
        self.trainer, self.wrap = trainer, wrap
        self.optimizer: DistributedOptimizer | None = None
        self._elastic = None if team is None else ElasticTrainer(trainer, team)
        self._scaler_state: dict[str, Any] | None = None
        self._last_step: LastStep | None = None
        self._signalled: Any = None
        self._saver: Any = None
        if self._elastic is None:
            self._span_the_machines()
        # The other callbacks must find the final model in on_train_end.
        trainer.callback_handler.callbacks[:0] = [self, *filter(None, [self._elastic])]
        arounds: dict[str, Callable[..., Any]] = {
            "evaluate": self._on_the_average,
            "predict": self._on_the_average,
            "save_model": self._saving,
            # There is no hook before loading, and on_save comes after the older checkpoints are deleted.
            "_save_optimizer_and_scheduler": self._save,
            "_load_optimizer_and_scheduler": self._load,
            "_load_best_model": self._load_best_model,
        }
        surround_all(trainer, arounds)
        handler = trainer.callback_handler  # some callbacks save the model by themselves
        handler.on_save = partial(self._saving, handler.on_save)

    def _span_the_machines(self) -> None:
        trainer = self.trainer
        surround(trainer, "create_optimizer", self._create_optimizer)
        if trainer.args.world_size == 1:
            return
        for each in trainer.callback_handler.callbacks:
            if manager := getattr(each, "jit_manager", None):  # with enable_jit_checkpoint, each rank has its own timer
                self._signalled = manager  # its timer no longer starts the save
                self._saver = each.jit_manager = copy.copy(manager)
        surround(trainer.accelerator, "prepare_model", _sending_only_differences)
        surround(trainer, "_inner_training_loop", self._without_waiting)
        surround(trainer, "compute_loss", self._with_local_metrics)

    def _without_waiting(self, train: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        arguments = self.trainer.args
        arguments.save_on_each_node |= not one_world.is_shared(Path(arguments.output_dir))
        with patched(arguments, {"average_tokens_across_devices": arguments.average_tokens_across_devices}):
            return train(*args, **kwargs)

    @property
    def _takes_local_steps(self) -> bool:
        """The first steps of "auto" count too, because it times them."""
        stepper = self.optimizer and self.optimizer._stepper
        return bool(stepper and not stepper.is_closed and (stepper.chooser or not stepper.method.shares_gradients))

    def _with_local_metrics(self, compute_loss: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        is_local = self._takes_local_steps and self.trainer.model.training and torch.is_grad_enabled()
        with one_world.with_local_metrics(self.trainer.accelerator) if is_local else nullcontext():
            return compute_loss(*args, **kwargs)

    def on_train_begin(self, *_: Any, **__: Any) -> None:
        if self._elastic is not None:
            self.optimizer = self._elastic.wrap()
            return
        if self._takes_local_steps and self.trainer.args.world_size > 1:  # or they would count their tokens together
            self.trainer.args.average_tokens_across_devices = False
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
        if self._elastic is None:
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
        with self._averaged(only_reads=False):
            return call(*args, **kwargs)

    def _saving(self, call: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        with self._averaged(only_reads=True):
            return call(*args, **kwargs)

    def _averaged(self, only_reads: bool) -> AbstractContextManager[None]:
        if self._elastic is not None:
            return self._elastic.averaged()
        if self.optimizer is None:
            return nullcontext()
        return self.optimizer._averaged(only_reads=True) if only_reads else self.optimizer.averaged()

    def _load_best_model(self, load: Callable[[], None]) -> None:
        if self.optimizer is not None:
            self.optimizer._stepper.has_told_of_saving = True  # peft reads the state_dict in order to load one
        load()

    def _save(self, save: Callable[[str], None], output_dir: str) -> None:
        assert self.optimizer is not None
        scaler = self.trainer.accelerator.scaler
        state = {"optimizers": [self.optimizer.state_dict()], "scaler": scaler and scaler.state_dict()}
        rank_files.save(self.optimizer, Path(output_dir), state)
        if not (self.trainer.args.should_save or self.trainer.is_fsdp_enabled):
            self.optimizer.state_dict()  # Trainer calls it on the other ranks, and a worker's processes must agree
        with rank_files.without_the_method(self.trainer.optimizer, self.trainer.is_fsdp_enabled):
            save(output_dir)

    def _load(self, load: Callable[[str | None], None], checkpoint: str | None) -> None:
        """Load this rank's state. Trainer would put the whole optimizer.pt onto every GPU."""
        state = rank_files.NAME.format(0) if self.trainer.is_fsdp_enabled else OPTIMIZER_NAME
        if checkpoint is None or not all(Path(checkpoint, name).exists() for name in (state, SCHEDULER_NAME)):
            load(checkpoint)
            return
        if self._elastic is not None:
            self.optimizer = self._elastic.wrap()
        assert self.optimizer is not None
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


def _sending_only_differences(prepare_model: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    with one_world.sending_only_differences():
        return prepare_model(*args, **kwargs)
