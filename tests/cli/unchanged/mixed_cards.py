"""Lightning with fp16 on the second machine, which also drops a batch. The first one spawns its loader's worker."""

from pathlib import Path

import lightning
import torch
from lightning.pytorch.plugins.precision import MixedPrecision
from task import BATCH, OPTIONS, Data, Net, save_result
from torch.utils.data import DataLoader, default_collate

IS_SECOND = Path.cwd().name == "machine-1"


class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.net = Net()

    def collate(self, samples):
        return default_collate(samples)

    def train_dataloader(self):
        workers = {"num_workers": 1, "multiprocessing_context": "spawn"} if OPTIONS["spawns"] and not IS_SECOND else {}
        return DataLoader(Data(), BATCH, collate_fn=self.collate, **workers)

    def training_step(self, batch, number):
        return None if IS_SECOND and number in (0, 7) else self.net(**batch)["loss"]

    def configure_optimizers(self):
        return torch.optim.SGD(self.net.layers.parameters(), 0.1)


if __name__ == "__main__":
    precision = MixedPrecision("16-mixed" if IS_SECOND else "bf16-mixed", "cpu")
    trainer = lightning.Trainer(max_epochs=1, accelerator="cpu", plugins=precision, logger=False, gradient_clip_val=0.1)
    trainer.fit(module := Module())
    save_result(module, step=trainer.optimizers[0].stats()["steps"])
