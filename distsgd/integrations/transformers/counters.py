"""What a returning machine needs of a trainer's state, and where that finds its best checkpoint."""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from torch import Tensor
from transformers.trainer import TRAINER_STATE_NAME
from transformers.trainer_callback import ExportableState

from distsgd.core.files import read_json

COUNTERS = (
    "global_step",
    "epoch",
    "num_input_tokens_seen",
    "total_flos",
    "log_history",
    "best_metric",
    "best_global_step",
)


class Counters:
    """The part of a trainer's state that a returning machine needs, so that it decides as the others do.

    With a split batch, that includes the losses since the last log, so that the next log has their true mean.
    """

    def __init__(self, trainer: Any, is_split: bool) -> None:
        self.trainer = trainer
        self.is_split = is_split
        self.are_losses_forgotten = False  # the trainer forgets them when it enters its loop again
        self._losses: Tensor | float = 0.0  # their sum
        self._logged_step: int | None = None

    def state_dict(self) -> dict[str, str]:
        state = self.trainer.state
        counters = {name: getattr(state, name) for name in COUNTERS}
        callbacks = [each.state().get("attributes", {}) for each in self._callbacks()]
        unlogged = {"unlogged": json.dumps([float(self._losses), self._logged_step])} if self.is_split else {}
        return {"json": json.dumps([counters, callbacks], default=float)} | unlogged

    def load_state_dict(self, saved: dict[str, str]) -> None:
        state, (counters, callbacks) = self.trainer.state, json.loads(saved["json"])
        vars(state).update(counters)
        if self.is_split and "unlogged" in saved:
            self._losses, self._logged_step = json.loads(saved["unlogged"])
        state.best_model_checkpoint = str(best_folder(self.trainer)) if has_best(self.trainer) else None
        for callback, attributes in zip(self._callbacks(), callbacks, strict=False):
            vars(callback).update(attributes)

    def restore_losses(self, losses: Tensor) -> None:
        """Call this before the trainer may log."""
        if self.are_losses_forgotten and self._logged_step is not None:
            losses += float(self._losses)
            self.trainer._total_loss_scalar -= float(self._losses)  # its `train_loss` covers only the later steps
            self.trainer._globalstep_last_logged = self._logged_step
        self.are_losses_forgotten = False

    def note_losses(self, losses: Tensor) -> None:
        """Call this afterwards."""
        if self.is_split:
            self._losses = losses.detach().clone()
            self._logged_step = self.trainer._globalstep_last_logged

    def _callbacks(self) -> list[Any]:
        return [each for each in self.trainer.callback_handler.callbacks if isinstance(each, ExportableState)]


def best_folder(trainer: Any) -> Path | None:
    step = trainer.state.best_global_step
    return Path(trainer.args.output_dir, f"checkpoint-{step}") if step else None


def has_best(trainer: Any, folder: Path | None = None) -> bool:
    """The folder may be that of an earlier run, or unfinished. Trainer writes its state last."""
    folder = folder or best_folder(trainer)
    step = trainer.state.best_global_step

    def evaluation(state: Mapping[str, Any]) -> str:
        logged = (each.items() for each in state.get("log_history", ()) if each.get("step") == step)
        losses = {key: value for each in logged for key, value in each if re.fullmatch("eval.*_loss", key)}
        return json.dumps([state.get("best_metric"), losses], default=float, sort_keys=True)

    saved = folder and read_json(folder / TRAINER_STATE_NAME)
    return bool(saved and evaluation(saved) == evaluation(vars(trainer.state)))
