"""MOON: Li, He and Song, CVPR 2021, arXiv:2103.16257. Its loss draws a client's features towards the server's.

run-experiment algorithm=moon:Moon model=moon:Net clients=10 nodes=10 sampling=dirichlet launcher=simulated
"""

from dataclasses import dataclass
from math import prod

import torch
from torch import nn

from distsgd import Federated


class Net(nn.Module):
    def __init__(self, shape, classes, width=64):
        super().__init__()
        self.body = nn.Sequential(nn.Flatten(), nn.Linear(prod(shape), width), nn.ReLU(), nn.Linear(width, width))
        self.head = nn.Linear(width, classes)

    def forward(self, inputs):
        features = self.body(inputs)
        return self.head(features), features


@dataclass
class Moon(Federated):
    mu: float = 1.0
    temperature: float = 0.5

    def contrast(self, outputs, labels, of_server, of_previous):
        alike = torch.stack([torch.cosine_similarity(outputs[1], each[1]) for each in (of_server, of_previous)])
        return -self.mu * (alike / self.temperature).log_softmax(0)[0]

    async def update(self, client, x):
        client.kept["previous"] = await client.train(x, plus=(self.contrast, x, client.kept.get("previous", x)))
        return client.kept["previous"]
