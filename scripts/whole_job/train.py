"""A job for each kind of script. Sleeps stand for the GPU, and the variable PACE describes this machine.

python train.py {plain,accelerate,trainer,lightning} EPOCHS
"""

import json
import os
import sys
import time
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader

KIND = sys.argv[1]
EPOCHS = int(sys.argv[2])
PACE = json.loads(os.environ["PACE"])
BATCH = 32
STEPS = 24  # in an epoch
HELD_OUT = 12  # batches
STEP_S = 0.5
EVALUATION_S = 3.0  # which is 20 % of an epoch
EVENTS = os.open(PACE["events"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)


def note(event: object) -> None:
    os.write(EVENTS, f"{time.time()} {event}\n".encode())


def wait_for_start() -> None:
    """So the time of the imports does not count."""
    note("ready")
    while not Path(PACE["events"]).with_suffix(".go").exists():
        time.sleep(0.05)


def save(state: object, path: str) -> None:
    time.sleep(PACE.get("disk_s", 0))
    torch.save(state, path)


def data(batches: int, seed: int) -> Any:
    generator = torch.Generator().manual_seed(seed)
    features = torch.randn(batches * BATCH, 64, generator=generator)
    labels = (features[:, :3] + torch.randn(len(features), 3, generator=generator)).argmax(1)
    return [{"features": x, "labels": y} for x, y in zip(features, labels, strict=True)]


class Net(nn.Module):
    """A model of 84,000 weights."""

    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(64, 256), nn.Tanh(), nn.Linear(256, 256), nn.Tanh(), nn.Linear(256, 3))

    def forward(self, features: Tensor, labels: Tensor) -> dict[str, Tensor]:
        note("pass")
        batch_s = STEP_S if self.training else EVALUATION_S / HELD_OUT
        time.sleep(batch_s * len(features) / BATCH * PACE.get("slower", 1))
        return {"loss": nn.functional.cross_entropy(self.layers(features), labels)}


def with_own_loop(model: Any, optimizer: Any, training: Any, held_out: Any) -> None:
    backward: Any = None
    if KIND == "accelerate":
        from accelerate import Accelerator

        accelerator = Accelerator(cpu=True)
        model, optimizer, training, held_out = accelerator.prepare(model, optimizer, training, held_out)
        backward = accelerator.backward
    wait_for_start()
    for _ in range(EPOCHS):
        model.train()
        for batch in training:
            optimizer.zero_grad()
            loss = model(**batch)["loss"]
            backward(loss) if backward else loss.backward()
            optimizer.step()
        model.eval()
        with torch.no_grad():
            note(f"loss {sum(model(**batch)['loss'].item() for batch in held_out) / HELD_OUT}")
        save(model.state_dict(), "checkpoint.pt")


def with_trainer(model: Any, optimizer: Any, training: Any, held_out: Any) -> None:
    import transformers

    class Report(transformers.TrainerCallback):
        def on_evaluate(self, *_: Any, **given: Any) -> None:
            note(f"loss {given['metrics']['eval_loss']}")

        def on_save(self, *_: Any, **__: Any) -> None:
            time.sleep(PACE.get("disk_s", 0))

    settings: dict[str, Any] = {"eval_strategy": "epoch", "save_strategy": "epoch", "save_total_limit": 1}
    settings |= {"per_device_train_batch_size": BATCH, "per_device_eval_batch_size": BATCH, "num_train_epochs": EPOCHS}
    arguments = transformers.TrainingArguments("out", use_cpu=True, report_to="none", disable_tqdm=True, **settings)
    datasets = {"train_dataset": training.dataset, "eval_dataset": held_out.dataset}
    trainer = transformers.Trainer(model, arguments, optimizers=(optimizer, None), callbacks=[Report()], **datasets)
    wait_for_start()
    trainer.train()


def with_lightning(model: Any, optimizer: Any, training: Any, held_out: Any) -> None:
    import lightning.pytorch as lightning

    class Module(lightning.LightningModule):
        def __init__(self) -> None:
            super().__init__()
            self.net = model

        def training_step(self, batch: Any) -> Any:
            return self.net(**batch)["loss"]

        def validation_step(self, batch: Any) -> None:
            self.log("held_out", self.net(**batch)["loss"], batch_size=BATCH)

        def on_validation_end(self) -> None:
            note(f"loss {float(self.trainer.callback_metrics['held_out'])}")

        def on_save_checkpoint(self, _: Any) -> None:
            time.sleep(PACE.get("disk_s", 0))

        def configure_optimizers(self) -> Any:
            return optimizer

    quiet: dict[str, Any] = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False}
    trainer = lightning.Trainer(max_epochs=EPOCHS, accelerator="cpu", num_sanity_val_steps=0, **quiet)
    wait_for_start()
    trainer.fit(Module(), training, held_out)


if __name__ == "__main__":
    torch.manual_seed(0)
    net = Net()
    train = {"trainer": with_trainer, "lightning": with_lightning}.get(KIND, with_own_loop)
    loaders = DataLoader(data(STEPS, 1), BATCH, shuffle=True), DataLoader(data(HELD_OUT, 2), BATCH)
    train(net, torch.optim.SGD(net.parameters(), 0.05, momentum=0.5), *loaders)
    torch.save(net.state_dict(), "last.pt")
    note("end")
