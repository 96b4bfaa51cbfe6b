"""Model + data + loss: the gradient at a flat iterate x, and how good x is."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import cast

import torch
from torch import Tensor, nn
from torch.nn.attention import SDPBackend, sdpa_kernel
from torch.nn.parallel import DistributedDataParallel

from distsgd.models.layers import dropout_layers
from distsgd.runner.layered import Layer
from distsgd.runner.randomness import stream_seed, torchs_own
from distsgd.runner.schema import Config

Forward = Callable[[Tensor], Tensor]


@dataclass
class Score:
    """Sums over evaluated samples (of text: over tokens), so that parts evaluated apart add up exactly."""

    correct: int
    loss: float
    samples: int


class Problem:
    """Cross-entropy of a network.

    The network's parameters are views of whatever flat vector x was last looked at: nothing is copied to move
    between iterates. The layout of x is the parameters in the order of `model.parameters()`, without frozen ones; with
    `channels_last` each convolution weight lies in memory as (out, height, width, in).

    Args:
        model: the network, at the initial point.
        seed: of the run; keys the dropout masks.
        dtype: float32 or float64.
        autocast: "bfloat16" for mixed precision in the forward pass, or None.
        accumulate: parts in which a mini-batch is computed, one after the other, to take less memory.
    """

    def __init__(
        self,
        model: nn.Module,
        *,
        seed: int = 0,
        device: torch.device | str = "cpu",
        dtype: torch.dtype = torch.float32,
        autocast: str | None = None,
        channels_last: bool = False,
        accumulate: int = 1,
        compile: bool = False,  # noqa: A002  the name that people know from torch
    ) -> None:
        self.seed, self.device, self.dtype = seed, torch.device(device), dtype
        self.channels_last, self.accumulate = channels_last, accumulate
        self.model = model.to(self.device, dtype)
        if channels_last:
            self.model.to(memory_format=torch.channels_last)
        self.names = [name for name, p in self.model.named_parameters() if p.requires_grad]
        self.parameters = [p for p in self.model.parameters() if p.requires_grad]
        self.sizes = [p.numel() for p in self.parameters]
        self.shapes = [p.shape for p in self.parameters]
        self.dropouts = dropout_layers(self.model)
        self.draws: bool | None = None  # from torch's own generators; known once it has been trained
        self.autocast = None if autocast is None else getattr(torch, autocast)
        self.forward: nn.Module = cast("nn.Module", torch.compile(self.model)) if compile else self.model
        self.x0 = self.flatten([p.detach() for p in self.parameters])

    @cached_property
    def layers(self) -> list[Layer]:
        """What an iterate is made of, in its order."""
        tables = {id(module.weight) for module in self.model.modules() if isinstance(module, nn.Embedding)}
        return [
            Layer(name, parameter.shape, id(parameter) in tables)
            for name, parameter in zip(self.names, self.parameters, strict=True)
        ]

    @property
    def dimension(self) -> int:
        """d, the number of parameters."""
        return sum(self.sizes)

    def initial(self) -> Tensor:
        return self.x0.clone()

    def flatten(self, pieces: Iterable[Tensor]) -> Tensor:
        """One tensor per parameter -> a flat vector (d,)."""
        return torch.cat([self._memory_order(piece).reshape(-1) for piece in pieces])

    def _memory_order(self, piece: Tensor) -> Tensor:
        return piece.permute(0, 2, 3, 1) if self.channels_last and piece.dim() == 4 else piece

    def look_at(self, x: Tensor) -> None:
        """Make the network's parameters views of x."""
        for parameter, piece, shape in zip(self.parameters, x.split(self.sizes), self.shapes, strict=True):
            if self.channels_last and len(shape) == 4:
                out, channels, height, width = shape
                parameter.data = piece.view(out, height, width, channels).permute(0, 3, 1, 2)
            else:
                parameter.data = piece.view(shape)

    def gradient(
        self,
        x: Tensor,
        batch: tuple[Tensor, Tensor],
        key: tuple[int, ...] = (),
        reducer: DistributedDataParallel | None = None,
        reduced: Callable[[], None] | None = None,
    ) -> tuple[Tensor, Tensor]:
        """Loss () and gradient (d,) of the mean cross-entropy over the batch, at x.

        Args:
            batch: images (B, C, H, W) and labels (B,), or tokens (B, T) and those that follow (B, T).
            key: names this draw; the dropout masks are a function of (seed, key).
            reducer: the model wrapped in torch's DDP, to have the gradient averaged as it is computed.
            reduced: called when that has been done.
        """
        self.look_at(x)
        self._set_training(True)
        if reducer is not None:
            for parameter in self.parameters:
                parameter.grad = None
        losses: list[Tensor] = []
        pieces: tuple[Tensor, ...] = ()
        parts = [batch]
        if self.accumulate > 1:
            parts = [*zip(*(each.chunk(self.accumulate) for each in batch), strict=True)]
        for number, (inputs, targets) in enumerate(parts):
            is_last = number == len(parts) - 1
            with contextlib.nullcontext() if reducer is None or is_last else reducer.no_sync():
                with self._drawing((*key, number) if number else key):
                    loss = cross_entropy(self._logits(inputs, reducer or self.forward), targets)
                if len(parts) > 1:
                    loss = loss / len(parts)
                losses.append(loss.detach())
                if reducer is None:
                    gradients = torch.autograd.grad(loss, self.parameters)
                    pieces = tuple(map(torch.add, pieces, gradients)) if pieces else gradients
                else:
                    loss.backward()
        if reducer is not None:
            if reduced is not None:
                reduced()
            pieces = tuple(p.grad for p in self.parameters if p.grad is not None)
        return sum(losses[1:], losses[0]), self.flatten(pieces)

    def gradients(self, xs: Tensor, images: Tensor, labels: Tensor) -> tuple[Tensor, Tensor]:
        """Losses (W,) and gradients (W, d) for W iterates (W, d) at once, each on its own batch.

        The same numbers as `gradient` up to rounding; for networks without buffers and dropout.

        Args:
            xs: (W, d).
            images: (W, B, C, H, W), or tokens (W, B, T).
            labels: (W, B), or (W, B, T).
        """

        def loss(x: Tensor, images: Tensor, labels: Tensor) -> Tensor:
            pieces = [p.view(shape) for p, shape in zip(x.split(self.sizes), self.shapes, strict=True)]
            logits = torch.func.functional_call(self.model, dict(zip(self.names, pieces, strict=True)), (images,))
            return cross_entropy(logits, labels)

        self._set_training(True)
        # Torch's fused attention would take one after the other, and warn of it. The choice costs 20 us: of text alone.
        with contextlib.nullcontext() if images.is_floating_point() else sdpa_kernel(SDPBackend.MATH):
            gradients, losses = torch.func.vmap(torch.func.grad_and_value(loss))(xs, images, labels)
        return losses, gradients

    @torch.no_grad()
    def evaluate(self, x: Tensor, batches: Iterable[tuple[Tensor, Tensor]]) -> Score:
        """Top-1 and loss of the network at x, in evaluation mode, with the buffers as they are."""
        self.look_at(x)
        self._set_training(False)
        correct = torch.zeros((), dtype=torch.int64, device=self.device)
        loss = torch.zeros((), dtype=torch.float64, device=self.device)
        samples = 0
        for images, labels in batches:
            logits = self._logits(images, self.model)
            loss += cross_entropy(logits, labels, reduction="sum").double()
            correct += (logits.argmax(-1) == labels).sum()
            samples += labels.numel()
        return Score(int(correct), float(loss), samples)

    @torch.no_grad()
    def recalibrate(self, x: Tensor, batches: Iterable[tuple[Tensor, Tensor]]) -> None:
        """Set the BatchNorm statistics to their plain mean over forward passes of `batches` at x."""
        self.look_at(x)
        norms = [m for m in self.model.modules() if isinstance(m, nn.modules.batchnorm._BatchNorm)]
        momenta = [norm.momentum for norm in norms]
        for norm in norms:
            norm.reset_running_stats()
            norm.momentum = None  # torch's spelling of a cumulative mean
        self._set_training(True)
        with self._drawing((-1,)):
            for images, _ in batches:
                self._logits(images, self.model)
        for norm, momentum in zip(norms, momenta, strict=True):
            norm.momentum = momentum

    def buffers(self) -> dict[str, Tensor]:
        """The network's floating-point buffers (BatchNorm statistics), by name."""
        return {name: buffer for name, buffer in self.model.named_buffers() if buffer.is_floating_point()}

    def _logits(self, images: Tensor, forward: Forward) -> Tensor:
        if self.channels_last and images.dim() == 4:
            images = images.contiguous(memory_format=torch.channels_last)
        if self.autocast is None:
            return forward(images)
        with torch.autocast(self.device.type, self.autocast):
            return forward(images).float()

    def _set_training(self, training: bool) -> None:
        if self.model.training != training:  # to walk through all modules at each step would show in its time
            self.model.train(training)

    @contextlib.contextmanager
    def _drawing(self, key: tuple[int, ...]) -> Iterator[None]:
        """What the network draws at random in here is a function of (seed, key)."""
        if self.dropouts:
            generator = torch.Generator(self.device)
            generator.manual_seed(stream_seed(self.seed, "dropout", *key))
            for layer in self.dropouts:
                layer.generator = generator
        if self.draws is False:
            yield
            return
        with torchs_own(self.seed, "network", *key, device=self.device):
            before = self._generator_state()
            yield
            self.draws = self.draws or not torch.equal(before, self._generator_state())

    def _generator_state(self) -> Tensor:
        return torch.cuda.get_rng_state(self.device) if self.device.type == "cuda" else torch.get_rng_state()


def cross_entropy(logits: Tensor, labels: Tensor, reduction: str = "mean") -> Tensor:
    """Of logits (B, K) and labels (B,), or of (B, T, K) and (B, T)."""
    if labels.dim() > 1:
        logits, labels = logits.flatten(0, -2), labels.flatten()
    return nn.functional.cross_entropy(logits, labels, reduction=reduction)


def make_problem(config: Config, model: nn.Module, device: torch.device | str) -> Problem:
    """The problem of a resolved configuration."""
    config = Config.of(config)
    node = config["problem"]
    return Problem(
        model,
        seed=config.seed,
        device=device,
        dtype=getattr(torch, node["dtype"]),
        autocast=node["autocast"],
        channels_last=node["channels_last"],
        accumulate=node.get("accumulate", 1),
        compile=node["compile"],
    )
