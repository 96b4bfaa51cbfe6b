"""An Accelerate script that counts its steps under no usual name, and takes each batch with `next`."""

import numpy as np
import task
import torch
from accelerate import Accelerator


def forever(loader):
    while True:
        yield from loader


accelerator = Accelerator(cpu=True)
model = task.Net()
average = task.MovingAverage(model)
data = torch.utils.data.Subset(task.Data(), np.random.permutation(task.SAMPLES).tolist())  # without a seed
loader = torch.utils.data.DataLoader(data, task.BATCH, shuffle=True)
model, optimizer, loader = accelerator.prepare(model, torch.optim.Adam(model.parameters(), 0.01), loader)
batches = forever(loader)
for count in range(1, task.OPTIONS["steps"] + 1):
    accelerator.backward(model(**next(batches))["loss"])
    optimizer.step()
    optimizer.zero_grad()
    average.update(model)
    if count == 15:
        torch.save(model.state_dict(), f"model-{count}.pt")
task.save_result(model, average=average.shadow)
