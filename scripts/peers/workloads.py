"""The models that every row trains. Their batches are tiny, so that activations take no memory."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import torch
from torch import Tensor, nn

from distsgd.models.transformer import gpt

TOKENS, VOCABULARY = 4, 32768


@dataclass(frozen=True)
class Workload:
    """A model and its loss on a random batch."""

    build: Callable[[], nn.Module]
    loss: Callable[[nn.Module], Tensor]

    def parameters(self) -> int:
        with torch.device("meta"):
            return sum(each.numel() for each in self.build().parameters())


def linear_layers(layers: int, width: int) -> Workload:
    def loss(model: nn.Module) -> Tensor:
        x = torch.randn(1, width)
        return torch.sum((model(x) - x) ** 2)

    return Workload(lambda: nn.Sequential(*(nn.Linear(width, width, bias=False) for _ in range(layers))), loss)


def _next_token_loss(model: nn.Module) -> Tensor:
    tokens = torch.randint(VOCABULARY, (1, TOKENS))
    return nn.functional.cross_entropy(model(tokens)[0], tokens[0].roll(-1))


WORKLOADS = {
    "mlp": linear_layers(8, 2048),
    "large": linear_layers(20, 4096),
    "transformer": Workload(partial(gpt, [TOKENS], VOCABULARY, layers=5, heads=8, width=512), _next_token_loss),
    "tiny": linear_layers(8, 64),
}
