"""Trains a small model to predict the next byte of a text file, with DiLoCo and Lightning.

    torchrun --nproc-per-node=2 with_lightning.py input.txt out

Run the same command again to resume from the last checkpoint.
"""

import os
import sys
from contextlib import ExitStack
from copy import deepcopy
from pathlib import Path
from typing import Any

import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint
from torch import Tensor, nn
from torch.utils.data import DataLoader

import distsgd

STEPS, SAVE_EVERY = 200, 20
BATCH, ACCUMULATE, CONTEXT = 64, 2, 8


class NextByte(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.Sequential(
            nn.Embedding(256, 16), nn.Flatten(), nn.Linear(16 * CONTEXT, 128), nn.GELU(), nn.Linear(128, 256)
        )
        self.averaging = ExitStack()

    def training_step(self, text: Tensor) -> Tensor:
        return nn.functional.cross_entropy(self.layers(text[:, :-1]), text[:, -1])

    def validation_step(self, text: Tensor) -> None:
        self.log("validation_loss", self.training_step(text), prog_bar=True, sync_dist=True)

    def configure_optimizers(self) -> Any:
        optimizer = torch.optim.AdamW(self.parameters(), lr=3e-3)
        self.diloco = distsgd.DistributedOptimizer(optimizer, self, "diloco", period=10, outer_momentum=0.5)
        scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(self.diloco, STEPS)
        return [self.diloco], [{"scheduler": scheduler, "interval": "step"}]

    def on_validation_start(self) -> None:
        if self.trainer.state.fn == "fit":
            self.averaging.enter_context(self.diloco.averaged())

    def on_validation_end(self) -> None:
        self.averaging.close()

    def on_save_checkpoint(self, checkpoint: dict[str, Any]) -> None:
        """Save the average model and every worker's state. Lightning saves only those of rank 0."""
        with self.diloco.averaged():
            checkpoint["state_dict"] = deepcopy(self.state_dict())
        if "optimizer_states" in checkpoint:
            checkpoint["optimizer_states"] = [self.diloco.state_dict(all_ranks=True)]

    def on_train_end(self) -> None:
        self.diloco.finish()


text_file, out = map(Path, sys.argv[1:])
rows = torch.tensor(list(text_file.read_bytes())).unfold(0, CONTEXT + 1, 1)
training, validation = DataLoader(rows[:-2048], BATCH, shuffle=True), DataLoader(rows[-2048:], 256)

lightning.seed_everything(0)
model = NextByte()
trainer = lightning.Trainer(
    strategy="ddp",
    devices=int(os.environ["LOCAL_WORLD_SIZE"]),
    num_nodes=int(os.environ["WORLD_SIZE"]) // int(os.environ["LOCAL_WORLD_SIZE"]),
    max_steps=STEPS,
    limit_train_batches=SAVE_EVERY * ACCUMULATE,  # short epochs, each with a validation and a checkpoint
    accumulate_grad_batches=ACCUMULATE,
    gradient_clip_val=1.0,
    callbacks=ModelCheckpoint(out, "checkpoint-{step:06}", auto_insert_metric_name=False, save_top_k=-1),
    logger=False,
)
trainer.fit(model, training, validation, ckpt_path=max(out.glob("checkpoint-*"), default=None))

(metrics,) = trainer.validate(model, validation, verbose=False)
trainer.print(f"final model: validation loss {metrics['validation_loss']}")
trainer.save_checkpoint(out / "final.ckpt", weights_only=True)
