"""Lightning, with a validation after each epoch."""

import lightning
import sentences
import torch
from lightning.pytorch.plugins.precision import MixedPrecision


class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.net = sentences.Net()

    def training_step(self, batch, _):
        loss = self.net(**batch)["loss"]
        self.log("loss", loss, on_epoch=True)
        return loss

    def validation_step(self, batch, _):
        self.log("val_loss", self.net(**batch)["loss"])

    def configure_optimizers(self):
        optimizer = sentences.optimizer_of(self)
        schedule = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, self.trainer.estimated_stepping_batches)
        return [optimizer], [{"scheduler": schedule, "interval": "step"}]


module = Module()
scaler = torch.GradScaler("cpu", 2.0**50, backoff_factor=2.0**-20)  # two steps overflow
trainer = lightning.Trainer(
    max_epochs=sentences.EPOCHS,
    max_steps=sentences.STEPS or -1,
    accumulate_grad_batches=sentences.ACCUMULATION,
    gradient_clip_val=sentences.CLIP,
    devices=sentences.OPTIONS.get("devices", 1),
    plugins=MixedPrecision("16-mixed", "cpu", scaler) if sentences.OPTIONS.get("fp16") else None,
    logger=False,
    enable_progress_bar=False,
    enable_model_summary=False,
)
trainer.fit(module, sentences.loader(), torch.utils.data.DataLoader(sentences.DATA[:6], 3))
sentences.save_result(module.net, step=trainer.global_step, scale=scaler.get_scale())
