"""Resumes after its first epoch, and counts its steps from there on."""

import torch
from accelerate import Accelerator
from task import BATCH, OPTIONS, Data, Net, save_result
from torch.utils.data import DataLoader

accelerator = Accelerator(cpu=True)
model = Net()
optimizer = torch.optim.AdamW(model.layers.parameters(), 0.01)
model, optimizer, training = accelerator.prepare(model, optimizer, DataLoader(Data(), BATCH))
first = 0
if OPTIONS.get("resumes"):
    accelerator.load_state("own")
    first = 1
global_step = first * len(training)
for _ in range(first, OPTIONS["epochs"]):
    for batch in training:
        accelerator.backward(model(**batch)["loss"])
        optimizer.step()
        optimizer.zero_grad()
        global_step += 1
accelerator.save_state("own")
save_result(model, step=global_step)
