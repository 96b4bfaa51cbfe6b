"""Lightning, with a validation after each epoch."""

import lightning
import sentences
import torch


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
trainer = lightning.Trainer(
    max_epochs=sentences.EPOCHS,
    accumulate_grad_batches=sentences.ACCUMULATION,
    gradient_clip_val=sentences.CLIP,
    devices=sentences.OPTIONS.get("devices", 1),
    logger=False,
    enable_progress_bar=False,
    enable_model_summary=False,
)
trainer.fit(module, sentences.loader(), torch.utils.data.DataLoader(sentences.DATA[:6], 3))
sentences.save_result(module.net, step=trainer.global_step)
