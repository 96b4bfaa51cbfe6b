"""An own loop that has kept the `DistributedSampler` of its time with DDP."""

import torch
from task import BATCH, Data, Net, save_result
from torch.utils.data import DataLoader, DistributedSampler

import distsgd

model = Net()
loader = DataLoader(Data(), BATCH, sampler=DistributedSampler(Data(), num_replicas=1, rank=0))
optimizer = distsgd.DistributedOptimizer(torch.optim.SGD(model.layers.parameters(), 0.01), model)
for _, batch in zip(optimizer.steps(12), loader, strict=False):
    model(**batch)["loss"].backward()
    optimizer.step()
    optimizer.zero_grad()
optimizer.finish()
save_result(model)
