"""The job under Lightning."""

import job
import lightning.pytorch as lightning
from job import OPTIONS


class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.net = job.Net()

    def training_step(self, batch):
        return self.net(**batch)["loss"]

    def on_train_batch_end(self, *_):
        job.reach("after the step")

    def validation_step(self, batch):
        self.log("held_out", loss := self.net(**batch)["loss"], batch_size=job.BATCH)
        job.report(self.current_epoch, float(self.net.logits.sum() if OPTIONS.get("keeps_logits") else loss))
        self.trainer.should_stop |= self.current_epoch == OPTIONS.get("ends_at")

    def configure_optimizers(self):
        return job.optimizer_of(self)


monitors = [lightning.callbacks.LearningRateMonitor()] * OPTIONS.get("logs", True)
trainer = lightning.Trainer(
    max_epochs=job.EPOCHS,
    accelerator="cpu",
    callbacks=[lightning.callbacks.ModelCheckpoint("out", "best", monitor="held_out"), *monitors],
    logger=lightning.loggers.CSVLogger("out") if OPTIONS.get("logs", True) else False,
    num_sanity_val_steps=0,
    enable_progress_bar=False,
    enable_model_summary=False,
)
trainer.fit(module := Module(), *job.loaders())
job.save_result(module.net)
