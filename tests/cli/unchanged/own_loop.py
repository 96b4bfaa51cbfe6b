import os

import torch
from task import BATCH, LOADERS, OPTIONS, Data, MovingAverage, Net, save_result
from torch.utils.data import DataLoader

import distsgd

if "RANK" in os.environ:
    torch.distributed.init_process_group("gloo")
model, data = Net(), Data()
optimizer = torch.optim.AdamW(model.layers.parameters(), OPTIONS.get("lr", 0.01))
optimizer = distsgd.DistributedOptimizer(
    optimizer, model, OPTIONS.get("method", "sparseloco"), **OPTIONS.get("settings", {})
)
scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: 0.99**step)
loader = DataLoader(data, batch_sampler=optimizer.sampler(data, BATCH), **LOADERS)
average = MovingAverage(model)
if OPTIONS.get("resumes"):
    optimizer.load("own", scheduler)

for step, batch in zip(optimizer.steps(OPTIONS.get("steps", 240), scheduler, average), loader, strict=False):
    (loss := model(**batch)["loss"]).backward()
    optimizer.step(loss=loss)
    optimizer.zero_grad()
    scheduler.step()
    average.update(model)
    if step + 1 == OPTIONS.get("saves_at"):
        optimizer.save("own", scheduler)
    if step + 1 == OPTIONS.get("ends_at"):
        break
    if OPTIONS.get("saves_alone") and optimizer.rank == 0 and (step < 10 or (step + 1) % 16 == 0):
        optimizer.save("out")

optimizer.finish(average.shadow)
save_result(model, step=optimizer.stats()["steps"], average=average.shadow)
