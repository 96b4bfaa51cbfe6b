"""A script for Accelerate that accumulates by hand, makes its scheduler late, and adds a file to its checkpoints."""

import sys
from pathlib import Path

import torch
from accelerate import Accelerator
from task import BATCH, Data, Net, save_result
from torch.utils.data import DataLoader


def main():
    accelerator = Accelerator(cpu=True)
    model = Net()
    objects = model, torch.optim.AdamW(model.layers.parameters(), 0.01), DataLoader(Data(), BATCH, shuffle=True)
    model, optimizer, loader = accelerator.prepare(*objects)
    scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.99)
    for epoch in range(30):
        for number, batch in enumerate(loader, start=1):
            accelerator.backward(model(**batch)["loss"])
            if number % 5 == 0 or number == len(loader):
                optimizer.step()
                optimizer.zero_grad()
                scheduler.step()
            if Path("fails").exists():
                Path("fails").unlink()
                raise SystemExit("the loss is not finite")
        accelerator.save_state(f"epoch-{epoch}")
        torch.save(optimizer.stats()["steps"], f"epoch-{epoch}/steps.pt")
    save_result(model, step=optimizer.stats()["steps"], rate=scheduler.get_last_lr())


sys.exit(main())
