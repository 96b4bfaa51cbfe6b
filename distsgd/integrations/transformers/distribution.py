"""Makes a `Trainer` evaluate, save and resume the workers' average."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any

import torch
from transformers import TrainerCallback
from transformers.trainer import OPTIMIZER_NAME, SCHEDULER_NAME

from distsgd.integrations import rank_files
from distsgd.integrations.patching import surround
from distsgd.participant.optimizer import DistributedOptimizer, participant_of
from distsgd.participant.participant import Participant


class Distribution(TrainerCallback):
    """Connects one trainer to a method. `optimizer` is the `DistributedOptimizer` of its last `train()`.

    Callbacks cannot replace the optimizer or act before an evaluation, so this also wraps methods of the trainer.
    """

    def __init__(self, trainer: Any) -> None:
        self.trainer = trainer
        self.optimizer: DistributedOptimizer | None = None
        self._scaler_state: dict[str, Any] | None = None
        self._scheduled_steps = 0
        # The other callbacks must find the final model in on_train_end.
        trainer.callback_handler.callbacks.insert(0, self)
        surround(trainer, "create_optimizer_and_scheduler", self._note_total)
        surround(trainer, "evaluate", self._on_the_average)
        surround(trainer, "predict", self._on_the_average)
        surround(trainer, "save_model", self._saving)
        # There is no hook before loading, and on_save comes after the older checkpoints are deleted.
        surround(trainer, "_save_optimizer_and_scheduler", self._save)
        surround(trainer, "_load_optimizer_and_scheduler", self._load)
        surround(trainer, "_load_best_model", self._load_best_model)
        surround(trainer.callback_handler, "on_save", self._saving)  # some callbacks save the model by themselves

    @property
    def participant(self) -> Participant:
        assert self.optimizer is not None
        return participant_of(self.optimizer)

    def start(self) -> DistributedOptimizer:
        """Return the optimizer of this training."""
        assert self.optimizer is not None
        return self.optimizer

    @property
    def _total(self) -> int:
        return self._scheduled_steps or max(self.trainer.state.max_steps, 0) or int(self.trainer.args.max_steps)

    def _note_total(self, create: Callable[[int], None], num_training_steps: int) -> None:
        """Transformers 4 puts it into the trainer's state only after the optimizer was made and loaded."""
        self._scheduled_steps = num_training_steps
        create(num_training_steps)

    def on_train_begin(self, *_: Any, **__: Any) -> None:
        self._scheduled_steps = 0  # by now the state has it
        self.start()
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
        if self.optimizer is None or self.participant.is_over:
            return nullcontext()
        return self.participant.averaged(only_reads=only_reads)

    def _load_best_model(self, load: Callable[[], None]) -> None:
        if self.optimizer is not None:
            self.participant.expect_state_dict()  # peft reads it in order to load one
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
        optimizer = self.start()
        folder = Path(checkpoint)
        own = rank_files.load(optimizer, folder)
        with self.participant.processes.together(f"load from {folder}"):
            if not own:
                shared = torch.load(folder / OPTIMIZER_NAME, map_location="cpu", weights_only=True, mmap=True)
                own = {"optimizers": [rank_files.own_part(shared, self.trainer.args.process_index)]}
            schedule = torch.load(folder / SCHEDULER_NAME, map_location="cpu", weights_only=True)
        optimizer.load_state_dict(*own["optimizers"])
        self.trainer.lr_scheduler.load_state_dict(schedule)
        self._scaler_state = own.get("scaler")
