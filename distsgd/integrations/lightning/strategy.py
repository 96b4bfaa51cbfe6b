"""`DistributedStrategy`: makes Lightning validate, save and resume the workers' average.

A checkpoint `out/last.ckpt` holds the workers' average and the optimizer of rank 0. It names the folder with each
rank's own state, `out/distsgd_ranks/last.ckpt.<random label>`. So a killed save never mixes old and new files.
"""

import math
import shutil
import uuid
from collections.abc import Mapping
from contextlib import ExitStack
from copy import deepcopy
from functools import partial
from pathlib import Path
from typing import Any

import torch
from lightning.pytorch import Callback, LightningModule, Trainer
from lightning.pytorch.plugins.io import TorchCheckpointIO
from lightning.pytorch.strategies import DDPStrategy

from distsgd.algorithms.worker import Algorithm
from distsgd.core.files import replacing
from distsgd.integrations import one_world, rank_files, supported
from distsgd.integrations.elastic.team import team_for
from distsgd.integrations.lightning.elastic import attach
from distsgd.integrations.parts import all_averaged, copies_in, show_inner, trained_by, with_length
from distsgd.participant.optimizer import DistributedOptimizer, participant_of
from distsgd.participant.plan import Plan

FOLDER, KEY = "distsgd_ranks", "distsgd_folder"


class DistributedStrategy(DDPStrategy):
    """Takes the place of `strategy="ddp"`. The arguments are those of `DistributedOptimizer`.

    >>> trainer = lightning.Trainer(strategy=DistributedStrategy("diloco", period=100))

    The trainer then validates and saves the workers' average, and `fit()` leaves it in the model.
    `ddp` holds arguments for Lightning's `DDPStrategy`. `distribute` explains `elastic` and `own_data`.
    """

    def __init__(
        self, method: str | Algorithm = "allreduce", *, ddp: Mapping[str, Any] | None = None, **settings: Any
    ) -> None:
        self.team = team_for(method, settings)
        super().__init__(**ddp or {})
        self.method, self.settings = method, settings
        self._hooks = _Hooks()
        self._has_own_disk = False
        self._writes_at_once = False  # the model shows the average until its checkpoint is written

    def setup(self, trainer: Trainer) -> None:
        if self.team is None:
            supported.check("lightning", trainer, is_elastic=False)
        elif trainer.state.fn == "fit":
            attach(trainer, self.team)
        with one_world.sending_only_differences():
            super().setup(trainer)

    def setup_optimizers(self, trainer: Trainer) -> None:
        super().setup_optimizers(trainer)
        if self.team is not None:
            return
        module, asks = trainer.lightning_module, self.method == "auto" and "total_steps" not in self.settings
        settings = with_length(self.method, self.settings, trainer.estimated_stepping_batches if asks else None)
        parts = [trained_by(each, module.children()) if len(self.optimizers) > 1 else None for each in self.optimizers]
        self._hooks.optimizers = [
            DistributedOptimizer(optimizer, module if part is None else part, self.method, **settings)
            for optimizer, part in zip(self.optimizers, parts, strict=True)
        ]
        self.optimizers = [*map(show_inner, self._hooks.optimizers)]
        callbacks: list[Callback] = trainer.callbacks  # type: ignore[attr-defined]
        callbacks[:] = [self._hooks, *(each for each in callbacks if each is not self._hooks)]
        vars(trainer)["save_checkpoint"] = partial(self._save_the_average, trainer)

    def _save_the_average(self, trainer: Trainer, *args: Any, **kwargs: Any) -> None:
        """Callbacks may put their own weights into a checkpoint, so they too must see the average."""
        with all_averaged(self._hooks.optimizers, *copies_in(trainer), call="save_checkpoint()"):
            self._writes_at_once = type(self.checkpoint_io) is TorchCheckpointIO
            try:
                type(trainer).save_checkpoint(trainer, *args, **kwargs)
            finally:
                self._writes_at_once = False

    def on_validation_end(self) -> None:
        self._hooks.averaging.close()  # after all callbacks and the module

    def on_exception(self, exception: BaseException) -> None:
        self._hooks.averaging.close()
        super().on_exception(exception)

    def lightning_module_state_dict(self) -> dict[str, Any]:
        with all_averaged(self._hooks.optimizers):
            state = super().lightning_module_state_dict()
            return state if self._writes_at_once else deepcopy(state)

    def save_checkpoint(self, checkpoint: dict[str, Any], filepath: Any, storage_options: Any = None) -> None:
        optimizers, label = self._hooks.optimizers, None
        if optimizers and "optimizer_states" in checkpoint:
            if self._is_plain_file(filepath):
                checkpoint[KEY] = label = f"{Path(filepath).name}.{self.broadcast(uuid.uuid4().hex[:8])}"
                keys = {"optimizer_states", type(self.precision_plugin).__qualname__}  # the second is the GradScaler
                own = {key: checkpoint[key] for key in keys & checkpoint.keys()}
                rank_files.save(optimizers[0], Path(filepath).parent / FOLDER / label, own)
            else:
                checkpoint["optimizer_states"] = [each.state_dict(all_ranks=True) for each in optimizers]
        if label is None or storage_options is not None:
            super().save_checkpoint(checkpoint, filepath, storage_options)
        elif self._writes_into(Path(filepath).expanduser().parent):  # Lightning would first build the file in memory
            (path := Path(filepath).expanduser()).parent.mkdir(parents=True, exist_ok=True)
            with replacing(path) as draft, draft.open("wb") as file:
                torch.save(checkpoint, file)
        self.barrier()
        self._remove_states(filepath, keep=label)

    def remove_checkpoint(self, filepath: Any) -> None:
        super().remove_checkpoint(filepath)
        if self.local_rank == 0 and self._has_own_disk and self._is_plain_file(filepath):
            Path(filepath).expanduser().unlink(missing_ok=True)
        self._remove_states(filepath)

    def load_checkpoint(self, checkpoint_path: Any, *args: Any, **kwargs: Any) -> dict[str, Any]:
        if not self._is_plain_file(checkpoint_path):
            return super().load_checkpoint(checkpoint_path, *args, **kwargs)
        path, rank = Path(checkpoint_path).resolve(), self.global_rank  # last.ckpt may be a link
        weights_only = kwargs.get("weights_only", False)  # Lightning 2.5 has no such option, and loads everything
        checkpoint = torch.load(path, map_location="cpu", mmap=True, weights_only=weights_only)
        states = checkpoint.pop("optimizer_states", None)
        assert self.lightning_module is not None
        # A mapped tensor would break when its file is overwritten. The module copies its parameters by itself.
        names = dict(self.lightning_module.named_parameters())
        uncopied = {id(each): each for name, each in checkpoint.get("state_dict", {}).items() if name in names}
        checkpoint = deepcopy(checkpoint, uncopied)
        if states is None or self.lightning_module.trainer.state.fn != "fit":
            return dict(checkpoint)
        own = rank_files.read(path.parent / FOLDER / checkpoint[KEY], rank) if KEY in checkpoint else {}
        return dict(checkpoint) | (own or {"optimizer_states": [rank_files.own_part(each, rank) for each in states]})

    def _writes_into(self, folder: Path) -> bool:
        """Without a shared disk, each machine needs the checkpoint to resume."""
        self._has_own_disk = not one_world.is_shared(folder)
        return self.is_global_zero or (self.local_rank == 0 and self._has_own_disk)

    def _is_plain_file(self, path: Any) -> bool:
        """With a URL or another `CheckpointIO`, a checkpoint is one object that holds the states of all ranks."""
        return "://" not in str(path) and type(self.checkpoint_io) is TorchCheckpointIO

    def _remove_states(self, filepath: Any, keep: str | None = None) -> None:
        folder = Path(filepath).parent / FOLDER
        if self.local_rank == 0 and self._is_plain_file(filepath) and folder.is_dir():
            for each in folder.iterdir():
                if each.stem == Path(filepath).name and each.name != keep:
                    shutil.rmtree(each, ignore_errors=True)  # another machine may share the disk


class _Hooks(Callback):
    """Lightning calls this first, and a strategy's hooks last. Other callbacks and the module must see the average."""

    def __init__(self) -> None:
        self.optimizers: list[DistributedOptimizer] = []
        self.averaging = ExitStack()

    def on_train_start(self, trainer: Trainer, pl_module: LightningModule) -> None:
        if self.optimizers and (steps := trainer.estimated_stepping_batches) < math.inf:
            participant_of(self.optimizers[0]).begin(Plan(total=int(steps)))

    def on_validation_start(self, trainer: Trainer, pl_module: LightningModule) -> None:
        if trainer.state.fn == "fit":
            self.averaging = all_averaged(self.optimizers, *copies_in(trainer))

    def on_train_end(self, trainer: Trainer, pl_module: LightningModule) -> None:
        for optimizer in self.optimizers:
            optimizer.finish(*copies_in(trainer))
