"""A small loop that prints in every step. The file `full` limits the size of its files, and `stuck` halts it."""

import resource
import time
from pathlib import Path

import torch
from task import BATCH, OPTIONS, Data, Net, save_result
from torch.utils.data import DataLoader

import distsgd

model = Net()
model.ballast = torch.nn.Parameter(torch.zeros(100_000))
optimizer = torch.optim.SGD([model.ballast, *model.layers.parameters()], OPTIONS.get("lr", 0.01))
optimizer = distsgd.DistributedOptimizer(optimizer, model, "local_sgd", period=OPTIONS.get("period", 2))
loader = DataLoader(data := Data(), batch_sampler=optimizer.sampler(data, BATCH))

for step, batch in zip(optimizer.steps(OPTIONS.get("steps", 240)), loader, strict=False):
    model(**batch)["loss"].backward()
    optimizer.step()
    optimizer.zero_grad()
    print("step", step)
    if Path("full").exists():
        Path("full").unlink()
        resource.setrlimit(resource.RLIMIT_FSIZE, (200_000, resource.RLIM_INFINITY))
    if step == OPTIONS.get("crashes_at"):
        raise MemoryError("the evaluation does not fit")
    while Path("stuck").exists():
        time.sleep(0.1)

optimizer.finish()
save_result(model)
