"""Has no validation, so its checkpoints come at the very end of an epoch."""

import lightning.pytorch as lightning
import torch
from task import BATCH, OPTIONS, Data, Net, save_result
from torch.utils.data import DataLoader


class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.net = Net()

    def training_step(self, batch):
        """Net's own forward draws noise, which would change the later shuffles on two machines."""
        return (self.net.layers(batch["x"]) - batch["labels"]).square().mean()

    def configure_optimizers(self):
        return torch.optim.AdamW(self.net.layers.parameters(), 0.01)


module = Module()
trainer = lightning.Trainer(
    accelerator="cpu",
    max_steps=OPTIONS["steps"],
    accumulate_grad_batches=2,
    callbacks=[lightning.callbacks.ModelCheckpoint(".", "own")],
    logger=False,
    enable_progress_bar=False,
)
training = DataLoader(Data(), BATCH, shuffle=True)
trainer.fit(module, training, ckpt_path=OPTIONS.get("checkpoint"))
save_result(module, step=trainer.global_step)
