"""Trains a small model to predict the next byte of a text file, with SparseLoCo and Lightning.

    torchrun --nproc-per-node=2 with_lightning.py input.txt out

Run the same command again to resume from the last checkpoint.
"""

import os
import sys
from pathlib import Path
from typing import Any

import lightning
import torch
from lightning.pytorch.callbacks import ModelCheckpoint
from torch import Tensor, nn
from torch.utils.data import DataLoader

from distsgd.integrations.lightning import DistributedStrategy

STEPS, SAVE_EVERY = 200, 20
BATCH, ACCUMULATE, CONTEXT = 64, 2, 8


class NextByte(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.Sequential(
            nn.Embedding(256, 16), nn.Flatten(), nn.Linear(16 * CONTEXT, 128), nn.GELU(), nn.Linear(128, 256)
        )

    def training_step(self, text: Tensor) -> Tensor:
        return nn.functional.cross_entropy(self.layers(text[:, :-1]), text[:, -1])

    def validation_step(self, text: Tensor) -> None:
        self.log("validation_loss", self.training_step(text), prog_bar=True, sync_dist=True)

    def configure_optimizers(self) -> Any:
        optimizer = torch.optim.AdamW(self.parameters(), lr=3e-3)
        scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, STEPS)
        return [optimizer], [{"scheduler": scheduler, "interval": "step"}]


text_file, out = map(Path, sys.argv[1:])
rows = torch.tensor(list(text_file.read_bytes())).unfold(0, CONTEXT + 1, 1)
training, validation = DataLoader(rows[:-2048], BATCH, shuffle=True), DataLoader(rows[-2048:], 256)

lightning.seed_everything(0)
model = NextByte()
trainer = lightning.Trainer(
    strategy=DistributedStrategy("sparseloco"),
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
