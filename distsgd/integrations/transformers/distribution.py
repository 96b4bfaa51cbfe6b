"""`distribute`: makes a `Trainer` evaluate, save and resume the workers' average."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any

import torch
from transformers import Trainer, TrainerCallback
from transformers.trainer import OPTIMIZER_NAME, SCHEDULER_NAME

from distsgd.algorithms.worker import Algorithm
from distsgd.errors import require
from distsgd.integrations import checks, rank_files, supported
from distsgd.integrations.elastic.team import Team, is_elastic
from distsgd.integrations.parts import with_length, with_outside
from distsgd.integrations.patching import surround, surround_all
from distsgd.integrations.transformers.elastic import ElasticTrainer
from distsgd.integrations.transformers.one_world import OneWorldTrainer
from distsgd.participant.optimizer import DistributedOptimizer, participant_of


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
    supported.check("transformers", trainer, is_elastic=team is not None)
    for key in ("deepspeed",) if team else ("deepspeed", "fsdp"):
        if value := getattr(trainer.args, key):
            checks.check_backend(key, value, key.upper())
    checks.check_accelerator(trainer.accelerator, team is not None)
    if team is None:
        checks.check_settings(settings)

    def wrap(optimizer: Any, model: Any) -> DistributedOptimizer:
        arguments = with_length(method, settings, distribution._total)
        return DistributedOptimizer(optimizer, with_outside(model, optimizer), method, **arguments)

    distribution = Distribution(trainer, wrap, team)
    return distribution


def is_distributed(trainer: Trainer) -> bool:
    return any(isinstance(each, Distribution) for each in trainer.callback_handler.callbacks)


class Distribution(TrainerCallback):
    """Connects one trainer to a method. `optimizer` is the `DistributedOptimizer` of its last `train()`.

    Callbacks cannot replace the optimizer or act before an evaluation, so this also wraps methods of the trainer.
    """

    def __init__(self, trainer: Any, wrap: Callable[..., DistributedOptimizer], team: Team | None = None) -> None:
        self.trainer, self.wrap = trainer, wrap
        self._part = OneWorldTrainer(trainer, wrap) if team is None else ElasticTrainer(trainer, team)
        self._scaler_state: dict[str, Any] | None = None
        self._scheduled_steps = 0
        # The other callbacks must find the final model in on_train_end.
        trainer.callback_handler.callbacks[:0] = [self, self._part]
        arounds: dict[str, Callable[..., Any]] = {
            "create_optimizer_and_scheduler": self._note_total,
            "evaluate": self._on_the_average,
            "predict": self._on_the_average,
            "save_model": self._saving,
            # There is no hook before loading, and on_save comes after the older checkpoints are deleted.
            "_save_optimizer_and_scheduler": self._save,
            "_load_optimizer_and_scheduler": self._load,
            "_load_best_model": self._load_best_model,
        }
        surround_all(trainer, arounds)
        surround(trainer.callback_handler, "on_save", self._saving)  # some callbacks save the model by themselves

    @property
    def optimizer(self) -> DistributedOptimizer | None:
        return self._part.optimizer

    @optimizer.setter
    def optimizer(self, optimizer: DistributedOptimizer | None) -> None:
        self._part.optimizer = optimizer

    @property
    def _total(self) -> int:
        return self._scheduled_steps or max(self.trainer.state.max_steps, 0) or int(self.trainer.args.max_steps)

    def _note_total(self, create: Callable[[int], None], num_training_steps: int) -> None:
        """Transformers 4 puts it into the trainer's state only after the optimizer was made and loaded."""
        self._scheduled_steps = num_training_steps
        create(num_training_steps)

    def on_train_begin(self, *_: Any, **__: Any) -> None:
        self._scheduled_steps = 0  # by now the state has it
        self._part.start(self._total)
        if self._scaler_state and (scaler := self.trainer.accelerator.scaler):  # Trainer has loaded that of rank 0
            scaler.load_state_dict(self._scaler_state)
        self._scaler_state = None

    def _on_the_average(self, call: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        with self._averaged(only_reads=False):
            return call(*args, **kwargs)

    def _saving(self, call: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        with self._averaged(only_reads=True):
            return call(*args, **kwargs)

    def _averaged(self, only_reads: bool) -> AbstractContextManager[None]:
        if self.optimizer is None or participant_of(self.optimizer).is_over:
            return nullcontext()
        return participant_of(self.optimizer).averaged(only_reads=only_reads)

    def _load_best_model(self, load: Callable[[], None]) -> None:
        if self.optimizer is not None:
            participant_of(self.optimizer).expect_state_dict()  # peft reads it in order to load one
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
        optimizer = self._part.start(self._total)
        folder = Path(checkpoint)
        own = rank_files.load(optimizer, folder)
        with participant_of(optimizer).processes.together(f"load from {folder}"):
            if not own:
                shared = torch.load(folder / OPTIMIZER_NAME, map_location="cpu", weights_only=True, mmap=True)
                own = {"optimizers": [rank_files.own_part(shared, self.trainer.args.process_index)]}
            schedule = torch.load(folder / SCHEDULER_NAME, map_location="cpu", weights_only=True)
        optimizer.load_state_dict(*own["optimizers"])
        self.trainer.lr_scheduler.load_state_dict(schedule)
        self._scaler_state = own.get("scaler")
