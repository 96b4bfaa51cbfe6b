"""Trains a model that is long enough to be sent in pieces. As a script, it prints the checksums of three workers."""

import json
import zlib

import torch
import torch.distributed as dist
from torch import nn

from distsgd import DistributedOptimizer

METHODS = [
    {"method": "allreduce"},
    {"method": "allreduce", "compression": "int8"},
    {"method": "allreduce", "compression": "power_sgd"},
    {"method": "local_sgd", "period": 2, "compression": "sign"},
    {"method": "diloco", "period": 2},
    {"method": "diloco", "period": 2, "compression": "int4"},
    {"method": "diloco", "period": 2, "compression": "top_k"},
    {"method": "streaming_diloco", "period": 2, "keep": 0.3},
    {"method": "streaming_diloco", "period": 2, "compression": "int4"},
    {"method": "eager_diloco", "period": 2},
    {"method": "slowmo", "period": 2},
    {"method": "sgp"},
]


def checksums():
    found = []
    for settings in METHODS:
        torch.manual_seed(0)
        model = nn.Sequential(nn.Linear(701, 803), nn.Tanh(), nn.Linear(803, 701))
        optimizer = DistributedOptimizer(torch.optim.AdamW(model.parameters()), model, **settings)
        for x in torch.randn(5, 2, 701, generator=torch.Generator().manual_seed(dist.get_rank())):
            (model(x) - x).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad()
        optimizer.finish()
        found.append(zlib.crc32(torch.cat([each.detach().flatten() for each in model.parameters()]).numpy()))
    return found


def _worker(rank):
    torch.set_num_threads(1)
    dist.init_process_group("gloo", store=dist.FileStore("store", 3), rank=rank, world_size=3)
    found = checksums()
    if rank == 0:
        print(json.dumps(found), flush=True)
    dist.destroy_process_group()


if __name__ == "__main__":
    torch.multiprocessing.start_processes(_worker, nprocs=3, start_method="fork")
