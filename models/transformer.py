"""A decoder-only transformer of any size, with the architecture of GPT-2 (Radford et al. 2019)."""

import math
from collections.abc import Sequence
from typing import cast

from torch import Tensor, nn

from distsgd.errors import ConfigError, require
from distsgd.models.layers import Dropout


def dropout_of(p: float) -> nn.Module:
    """Return a dropout layer, or the identity for p = 0 so that the model counts as stateless."""
    return Dropout(p) if p else nn.Identity()


class Attention(nn.Module):
    """Causal multi-head self-attention (Vaswani et al. 2017): softmax(Q K^T / sqrt(key size)) V."""

    def __init__(self, width: int, heads: int, head_width: int, dropout: float) -> None:
        super().__init__()
        self.heads = heads
        self.qkv = nn.Linear(width, 3 * heads * head_width)
        self.out = nn.Linear(heads * head_width, width)
        self.dropout = dropout_of(dropout)

    def forward(self, x: Tensor) -> Tensor:
        """(B, T, width) in and out."""
        q, k, v = self.qkv(x).unflatten(-1, (3, self.heads, -1)).permute(2, 0, 3, 1, 4)  # each (B, heads, T, key size)
        seen = nn.functional.scaled_dot_product_attention(q, k, v, is_causal=True)
        mixed: Tensor = self.dropout(self.out(seen.transpose(1, 2).flatten(2)))
        return mixed


class Block(nn.Module):
    """A pre-norm transformer block: attention and then an MLP, each with a residual connection."""

    def __init__(self, width: int, heads: int, head_width: int, dropout: float) -> None:
        super().__init__()
        self.norm1, self.norm2 = nn.LayerNorm(width), nn.LayerNorm(width)
        self.attention = Attention(width, heads, head_width, dropout)
        self.perceptron = nn.Sequential(
            nn.Linear(width, 4 * width), nn.GELU(approximate="tanh"), nn.Linear(4 * width, width), dropout_of(dropout)
        )

    def forward(self, x: Tensor) -> Tensor:
        """(B, T, width) in and out."""
        x = x + self.attention(self.norm1(x))
        x = x + self.perceptron(self.norm2(x))
        return cast("Tensor", x)


class GPT(nn.Module):
    """The model that `gpt` builds."""

    def __init__(
        self,
        length: int,
        classes: int,
        layers: int,
        heads: int,
        width: int,
        head_width: int,
        dropout: float,
        init_std: float = 0.02,
    ) -> None:
        super().__init__()
        self.token, self.place = nn.Embedding(classes, width), nn.Embedding(length, width)
        self.dropout = dropout_of(dropout)
        self.blocks = nn.Sequential(*(Block(width, heads, head_width, dropout) for _ in range(layers)))
        self.norm = nn.LayerNorm(width)
        for name, parameter in self.named_parameters():
            if parameter.dim() > 1:
                is_residual = name.endswith(("attention.out.weight", "perceptron.2.weight"))  # two per block
                nn.init.normal_(parameter, std=init_std / math.sqrt(2 * layers) if is_residual else init_std)
            elif name.endswith("bias"):
                nn.init.zeros_(parameter)

    def forward(self, tokens: Tensor) -> Tensor:
        """Map tokens (B, T) to the logits (B, T, classes) of the next token at each position."""
        x = self.dropout(self.token(tokens) + self.place.weight[: tokens.shape[1]])
        return nn.functional.linear(self.norm(self.blocks(x)), self.token.weight)


def gpt(
    shape: Sequence[int],
    classes: int,
    *,
    layers: int = 5,
    heads: int = 4,
    width: int = 128,
    head_width: int | None = None,
    dropout: float = 0.0,
    init_std: float = 0.02,
) -> GPT:
    """Build a GPT with learned positions and tied embeddings. conf/model/gpt.yaml explains the options.

    ``shape`` is the context length (T,), and ``classes`` is the vocabulary size. With the defaults and 128 bytes of
    context, it has 1,040,768 parameters. GPT-2 small has 124,439,808 (see conf/model/gpt2_small.yaml).
    ``init_std`` scales the initial weights. A width of 32 often stalls with GPT-2's 0.02; use `+model.init_std=0.1`.
    """
    problem = f"takes text, but the samples have the shape {tuple(shape)}"
    require(len(shape) == 1, "model", "gpt", problem, "use dataset=shakespeare or dataset=text")
    for key, value in (("layers", layers), ("heads", heads), ("width", width), ("head_width", head_width or 1)):
        require(value >= 1, f"model.{key}", value, "must be 1 or more")
    if head_width is None and width % heads:
        raise ConfigError("model.width", width, f"must be a multiple of model.heads={heads}", "or set model.head_width")
    require(init_std > 0, "model.init_std", init_std, "must be above 0")
    return GPT(shape[0], classes, layers, heads, width, head_width or width // heads, dropout, init_std)
