"""A plain loop, with DDP if torchrun starts it, or with Fabric."""

import os
from pathlib import Path

import torch
from task import BATCH, OPTIONS, Data, MovingAverage, Net, save_result
from torch.distributed import destroy_process_group, init_process_group
from torch.utils.data import DataLoader, DistributedSampler

EPOCHS = OPTIONS["epochs"]
HAS_DDP = "RANK" in os.environ and not OPTIONS.get("fabric")
net = model = Net()
optimizer = torch.optim.AdamW(net.layers.parameters(), 0.01)
training = DataLoader(Data(), BATCH, shuffle=True, generator=torch.Generator() if OPTIONS.get("own_order") else None)
held_out = DataLoader(Data(8, first=1000), 8)
if HAS_DDP:
    init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(net)
    training = DataLoader(Data(), BATCH, sampler=DistributedSampler(Data()))
fabric = None
if OPTIONS.get("fabric"):
    from lightning.fabric import Fabric

    fabric = Fabric(accelerator="cpu", devices=OPTIONS["devices"])
    fabric.launch()
    model, optimizer = fabric.setup(net, optimizer)
    training, held_out = fabric.setup_dataloaders(training, held_out)
scheduler = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, EPOCHS * len(training))
average = MovingAverage(net)
saved = {"net": net, "optimizer": optimizer, "scheduler": scheduler, "average": average}

first = steps = 0
if OPTIONS.get("keeps_checkpoint") and Path("own.pt").exists():
    first, steps, states = torch.load("own.pt")
    for name, each in saved.items():
        each.load_state_dict(states[name])
    print("resumes by itself")
for epoch in range(first, EPOCHS):
    model.train()
    if HAS_DDP:
        training.sampler.set_epoch(epoch)
    for batch in training:
        optimizer.zero_grad()
        loss = model(**batch)["loss"]
        fabric.backward(loss) if fabric else loss.backward()
        optimizer.step()
        scheduler.step()
        average.update(net)
        steps += 1
        if steps == OPTIONS.get("ends_at"):
            break
    model.eval()
    with torch.no_grad():
        print(f"epoch {epoch}: {[model(**batch)['loss'].item() for batch in held_out]}")
    if os.environ.get("LOCAL_RANK", "0") == "0":
        torch.save((epoch + 1, steps, {name: each.state_dict() for name, each in saved.items()}), "own.pt")
    if steps == OPTIONS.get("ends_at"):
        break

print(f"the last learning rate is {scheduler.get_last_lr()[0]}")
if fabric is None or fabric.is_global_zero:
    save_result(net, step=average.updates, average=average.shadow)
if HAS_DDP:
    destroy_process_group()
