"""Draws its batches at random, and writes its rate by hand. Only its first process evaluates and saves."""

import os

import torch
from task import BATCH, OPTIONS, SAMPLES, Data, Net, save_result

max_iters = 150
eval_interval = 25
gradient_accumulation_steps = 2
data = torch.utils.data.default_collate([*Data()])
net = model = Net()
rank = int(os.environ.get("RANK", 0))
torch.manual_seed(1337 + rank)
matrices = [each for each in net.layers.parameters() if each.dim() == 2]
vectors = [each for each in net.layers.parameters() if each.dim() == 1]
optimizers = [getattr(torch.optim, "Muon", torch.optim.SGD)(matrices), torch.optim.AdamW(vectors)]
if "RANK" in os.environ:
    torch.distributed.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(net)


def get_batch():
    places = torch.arange(BATCH) if OPTIONS.get("is_fixed") else torch.randint(SAMPLES, (BATCH,))
    return {name: each[places] for name, each in data.items()}


for it in range(max_iters + 1):
    if it % eval_interval == 0 and rank == 0:
        model.eval()
        save_result(net, step=it, loss=net(**data)["loss"].item(), lr=optimizers[0].param_groups[0]["lr"])
        model.train()
    for _ in range(gradient_accumulation_steps):
        model(**get_batch())["loss"].backward()
    for each in optimizers:
        each.param_groups[0]["lr"] = 0.02 * (1 - it / max_iters)
    for each in optimizers:
        each.step()
        each.zero_grad()
