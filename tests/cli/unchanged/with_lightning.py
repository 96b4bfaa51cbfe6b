from importlib import import_module

import torch
from task import BATCH, DATED, OPTIONS, Data, MovingAverage, Net, save_result
from torch.utils.data import DataLoader

lightning = import_module(OPTIONS.get("package", "lightning.pytorch"))


class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.net = Net()
        self.average = MovingAverage(self)

    def configure_model(self):
        if OPTIONS.get("is_sharded") and type(self.net) is Net:
            import_module("torch.distributed.fsdp").fully_shard(self.net, mesh=self.device_mesh["data_parallel"])

    def training_step(self, batch):
        return self.net(**batch)["loss"]

    def on_train_batch_end(self, *_):
        self.average.update(self)
        self.trainer.should_stop |= self.global_step == OPTIONS.get("ends_at")
        if self.global_step == OPTIONS.get("saves_at"):
            self.trainer.save_checkpoint("own")

    def validation_step(self, batch):
        worse = OPTIONS.get("worse_each_epoch", 0) * abs(self.current_epoch - OPTIONS.get("best_epoch", 0))
        self.log("held_out", self.net(**batch)["loss"] + worse, batch_size=8)

    def configure_optimizers(self):
        optimizer = torch.optim.AdamW(self.net.layers.parameters(), 0.01)
        return [optimizer], [torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.9)]


folder = f"{DATED}/checkpoints" if DATED else None
best = lightning.callbacks.ModelCheckpoint(folder, OPTIONS.get("filename"), monitor="held_out")
patience = lightning.callbacks.EarlyStopping("held_out", patience=OPTIONS.get("patience", 100))
settings = {"max_epochs": 20, "accelerator": "cpu", "enable_progress_bar": False, "enable_model_summary": False}
if OPTIONS.get("is_sharded"):
    shards = OPTIONS.get("shards", 2)
    settings |= {"devices": shards, "strategy": lightning.strategies.ModelParallelStrategy(shards, 1)}
trainer = lightning.Trainer(callbacks=[best, patience], logger=False, **settings | OPTIONS.get("arguments", {}))
held_out = DataLoader(Data(8, first=OPTIONS.get("held_out", 1000)), 8)
module = Module()
if OPTIONS.get("tunes"):
    module.lr = 0.01
    import_module(f"{lightning.__name__}.tuner").Tuner(trainer).lr_find(module, DataLoader(Data(), BATCH), held_out)
training = DataLoader(Data(), OPTIONS.get("batch", BATCH), shuffle=True)
trainer.fit(module, training, held_out, ckpt_path="own" if OPTIONS.get("resumes") else None)
if OPTIONS.get("is_sharded"):
    trainer.save_checkpoint("final")
    trainer.validate(module, held_out, ckpt_path="best")
    save_result(module)
elif trainer.is_global_zero:
    best_weights = torch.load(best.best_model_path, weights_only=False)["state_dict"]
    rate = trainer.optimizers[0].param_groups[0]["lr"]
    save_result(module, step=trainer.global_step, best=best_weights, lr=rate, average=module.average.shadow)
