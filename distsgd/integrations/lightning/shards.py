"""Keeps the method's state in the checkpoints of Lightning's `ModelParallelStrategy`, which uses FSDP2.

Lightning saves and loads torch's own format, which has no room for that state. So each rank adds a file to the folder.
A random label ties these files to the rest, because a save can break off while it overwrites an earlier one.
"""

import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

from distsgd.integrations import rank_files
from distsgd.integrations.parts import parameters_of
from distsgd.integrations.patching import patched, surround
from distsgd.own_loop.script.flat_model import is_sharded
from distsgd.participant.optimizer import DistributedOptimizer

LABEL = "distsgd_label"


def saves_folders(strategy: Any) -> bool:
    return bool(getattr(strategy, "_save_distributed_checkpoint", False))


class ShardedCheckpoints:
    """The wrappers of a strategy's saving and loading. They change nothing unless the model is sharded."""

    def __init__(self, trainer: Any) -> None:
        self.trainer = trainer
        self.strategy = trainer.strategy
        surround(self.strategy, "optimizer_state", self._inner_state)
        surround(self.strategy, "save_checkpoint", self._save)
        surround(self.strategy, "load_checkpoint", self._load)

    def _sharded_optimizer(self) -> DistributedOptimizer | None:
        for each in self.strategy.optimizers:
            if isinstance(each, DistributedOptimizer) and any(map(is_sharded, parameters_of(each))):
                return each
        return None

    def _inner_state(self, state_of: Callable[[Any], Any], optimizer: Any) -> Any:
        ours = self._sharded_optimizer()
        return state_of(optimizer if ours is None else ours.optimizers[0])

    def _save(self, save: Callable[..., None], checkpoint: Any, filepath: Any, *arguments: Any, **options: Any) -> None:
        optimizer = self._sharded_optimizer()
        if optimizer is None or "optimizer_states" not in checkpoint or not saves_folders(self.strategy):
            save(checkpoint, filepath, *arguments, **options)
            return
        folder, label = self.strategy.broadcast((Path(filepath), uuid.uuid4().hex))
        save(checkpoint | {LABEL: label}, filepath, *arguments, **options)
        rank_files.save(optimizer, folder, {"optimizers": [optimizer.state_dict()], "label": label})

    def _load(self, load: Callable[..., Any], checkpoint_path: Any, *arguments: Any, **options: Any) -> Any:
        if (optimizer := self._sharded_optimizer()) is None:
            return load(checkpoint_path, *arguments, **options)
        with patched(self.strategy, {"_optimizers": optimizer.optimizers}):
            checkpoint = load(checkpoint_path, *arguments, **options)
        if self.trainer.state.fn == "fit":
            folder = Path(self.strategy.broadcast(checkpoint_path))
            rank_files.resume_shards(optimizer, folder, checkpoint.get(LABEL))
        return checkpoint
