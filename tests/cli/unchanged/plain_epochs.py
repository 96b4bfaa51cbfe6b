"""A script for Accelerate without a schedule. It prints and saves after each epoch, and catches its errors."""

import sys
from pathlib import Path

import torch
from accelerate import Accelerator
from task import BATCH, OPTIONS, SAMPLES, Data, Net, Stream, save_result
from torch.utils.data import DataLoader


class CountedStream(Stream):
    def __len__(self):
        return SAMPLES


def main():
    accelerator = Accelerator(cpu=True, gradient_accumulation_steps=OPTIONS.get("accumulation", 1))
    model, every = Net(), OPTIONS.get("steps_every", 1)
    loader = DataLoader(CountedStream(), BATCH) if OPTIONS.get("streams") else DataLoader(Data(), BATCH, shuffle=True)
    optimizer = torch.optim.AdamW(model.layers.parameters(), 0.01)
    other = torch.optim.SGD(model.frozen.parameters(), 0.01)
    model, optimizer, loader = accelerator.prepare(model, optimizer, loader)
    if first := OPTIONS.get("resumes_at", 0):
        accelerator.load_state(f"epoch-{first - 1}")

    for epoch in range(first, OPTIONS.get("epochs", 6)):
        losses = []
        for number, batch in enumerate(loader, 1):
            if number == 1:
                print(f"epoch {epoch} begins with {float(model.layers[0].weight.detach().abs().max()):.3f}")
            with accelerator.accumulate(model):
                accelerator.backward(loss := model(**batch)["loss"])
                if number % every == 0:
                    optimizer.step()
                    optimizer.zero_grad()
            if OPTIONS.get("steps_another"):
                other.step()
            losses.append(loss.item())
        print(f"epoch {epoch} has a loss of {sum(losses) / len(losses)}")
        if limit := OPTIONS.get("clamps"):
            model.layers[0].weight.data.clamp_(-limit, limit)
        accelerator.save_state(f"epoch-{epoch}")
        if epoch == OPTIONS.get("fails_after") and not Path("failed").exists():
            Path("failed").touch()
            raise OSError("a passing error")
    accelerator.end_training()
    save_result(model, steps=optimizer.stats()["steps"])


try:
    main()
except OSError as error:
    sys.exit(str(error))
