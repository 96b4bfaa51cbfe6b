"""What a returning machine needs of a trainer's state, and where that finds its best checkpoint."""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from transformers.trainer import TRAINER_STATE_NAME
from transformers.trainer_callback import ExportableState

from distsgd.core.files import read_json
from distsgd.integrations.transformers.unlogged import Unlogged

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
    """The part of a trainer's state that a returning machine needs, so that it decides as the others do."""

    def __init__(self, trainer: Any, unlogged: Unlogged | None = None) -> None:
        self.trainer = trainer
        self.unlogged = unlogged

    def state_dict(self) -> dict[str, str]:
        state = self.trainer.state
        counters = {name: getattr(state, name, None) for name in COUNTERS}
        callbacks = [each.state().get("attributes", {}) for each in self._callbacks()]
        unlogged = {"unlogged": json.dumps(self.unlogged.state())} if self.unlogged else {}
        return {"json": json.dumps([counters, callbacks], default=float)} | unlogged

    def load_state_dict(self, saved: dict[str, str]) -> None:
        state, (counters, callbacks) = self.trainer.state, json.loads(saved["json"])
        vars(state).update(counters)
        if self.unlogged and "unlogged" in saved:
            self.unlogged.load(json.loads(saved["unlogged"]))
        state.best_model_checkpoint = str(best_folder(self.trainer)) if has_best(self.trainer) else None
        for callback, attributes in zip(self._callbacks(), callbacks, strict=False):
            vars(callback).update(attributes)

    def _callbacks(self) -> list[Any]:
        return [each for each in self.trainer.callback_handler.callbacks if isinstance(each, ExportableState)]


def best_folder(trainer: Any) -> Path | None:
    step = getattr(trainer.state, "best_global_step", None)
    return Path(trainer.args.output_dir, f"checkpoint-{step}") if step else None


def has_best(trainer: Any, folder: Path | None = None) -> bool:
    """The folder may be that of an earlier run, or unfinished. Trainer writes its state last."""
    folder = folder or best_folder(trainer)
    step = getattr(trainer.state, "best_global_step", None)

    def evaluation(state: Mapping[str, Any]) -> str:
        logged = (each.items() for each in state.get("log_history", ()) if each.get("step") == step)
        losses = {key: value for each in logged for key, value in each if re.fullmatch("eval.*_loss", key)}
        return json.dumps([state.get("best_metric"), losses], default=float, sort_keys=True)

    saved = folder and read_json(folder / TRAINER_STATE_NAME)
    return bool(saved and evaluation(saved) == evaluation(vars(trainer.state)))
