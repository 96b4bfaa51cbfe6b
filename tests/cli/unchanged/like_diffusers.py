"""A script for Accelerate with the habits of diffusers' examples. It may also train several times in a row."""

import math
from pathlib import Path
from types import SimpleNamespace

import torch
from accelerate import Accelerator
from task import BATCH, OPTIONS, Data, Net, save_result
from torch.utils.data import DataLoader, random_split


def cosine(optimizer, num_training_steps):
    return torch.optim.lr_scheduler.LambdaLR(optimizer, lambda k: (1 + math.cos(math.pi * k / num_training_steps)) / 2)


def train(accelerator):
    args = SimpleNamespace(max_train_steps=OPTIONS["steps"], save_steps=10)
    data, _ = random_split(Data(100), [96, 4])
    model = Net()
    scale = torch.nn.Parameter(torch.ones(()))  # outside the model
    optimizer = torch.optim.AdamW([*model.layers.parameters(), scale], 0.01)
    objects = model, optimizer, DataLoader(data, BATCH, shuffle=True), cosine(optimizer, args.max_train_steps)
    model, optimizer, loader, scheduler = accelerator.prepare(*objects)
    args.num_train_epochs = math.ceil(args.max_train_steps / len(loader))
    next(iter(loader))
    global_step = 0
    for epoch in range(args.num_train_epochs):
        for batch in loader:
            accelerator.backward(model(**batch)["loss"] * scale**2)
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()
            global_step += 1
            if global_step % args.save_steps == 0:
                torch.save(scale.item(), f"scale-{global_step}.pt")
                accelerator.save_state(f"checkpoint-{global_step}")
            if global_step == OPTIONS.get("triggers_at") and Path.cwd().name == "machine-1":
                accelerator.set_trigger()
            if ("triggers_at" in OPTIONS and accelerator.check_trigger()) or global_step >= args.max_train_steps:
                break
        torch.save(global_step, f"epoch-{epoch}.pt")
    return model, {
        "steps": global_step,
        "rate": scheduler.get_last_lr()[0],
        "scale": scale.detach(),
        "split": data.indices,
    }


accelerator = Accelerator(cpu=True)
models, results = zip(*(train(accelerator) for _ in range(OPTIONS.get("folds", 1))), strict=True)
if "tests" in OPTIONS:
    accelerator.load_state(OPTIONS["tests"])
save_result(models[-1], folds=results)
accelerator.end_training()
