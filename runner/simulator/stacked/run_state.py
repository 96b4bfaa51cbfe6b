"""What one run of a stack has of its own: its batches, its optimizers and its model's buffers."""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.utils._pytree import tree_flatten, tree_map_only, tree_unflatten

from distsgd.core.member import Client
from distsgd.runner.data.dataset import Batches
from distsgd.runner.problems.optimizer import LocalOptimizer
from distsgd.runner.schedules import Factors, Span
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.gradients.replicas import Replicas
from distsgd.runner.simulator.stacked.compression import Compressor

ENTRY_BY_ENTRY = ("torch.optim.SGD", "torch.optim.Adam", "torch.optim.AdamW", "torch.optim.Adagrad")
"""These optimizers may take several rows for one long vector."""


class RunState:
    """Its workers are cut into `pieces` of at most `rows`. That depends on no other run, so the bits do not either."""

    compressor: Compressor | None = None
    clients_at: Callable[[int], Sequence[Client]]  # those of its workers, by draw
    known_loss: Callable[[int, int], float] | None = None  # by worker and draw. If it is set, the gradients are 0

    def __init__(self, config: Config, replicas: Replicas, batches: Sequence[Batches], span: Span, rows: int) -> None:
        self.config, self.replicas, self.batches = config, replicas, batches
        n, problem, settings = config.workers, replicas.problem, dict(config.optimizer)
        count = -(-n // rows)
        self.pieces = [slice(number * n // count, (number + 1) * n // count) for number in range(count)]
        self.joins_rows = settings["_target_"] in ENTRY_BY_ENTRY
        self.clip_norm = settings.pop("clip_norm", None) if self.joins_rows else None  # each row is clipped by itself

        def optimizer(rows: int) -> LocalOptimizer:
            like = problem.x0.new_empty(1).expand(rows * problem.dimension)
            made = LocalOptimizer(settings, config.schedule, like, span, layers=problem.layers)
            made.overwrites_x = self.joins_rows
            return made

        sizes = [piece.stop - piece.start for piece in self.pieces]
        self.by_piece = [[optimizer(size)] if self.joins_rows else [*map(optimizer, [1] * size)] for size in sizes]
        self.optimizers = [each for optimizers in self.by_piece for each in optimizers]
        self.past_rates = deque[float]()  # of the steps that the optimizers are ahead of the method
        first = self.optimizers[0]
        does_more = self.clip_norm or any(map(settings.get, ("momentum", "weight_decay", "maximize")))
        self.is_plain = first.is_plain_sgd and isinstance(first.scheduler, Factors) and not does_more  # x - lr g

    @property
    def lr(self) -> float:
        return self.past_rates[0] if self.past_rates else self.optimizers[0].lr

    def save(self) -> dict[str, Any]:
        return {
            "optimizers": [each.state_dict() for each in self.optimizers],
            "buffers": self.replicas.buffers,
            "left_out": self.compressor.save() if self.compressor else [],
            "of_clients": self.compressor.of_clients if self.compressor else {},
        }

    def load(self, saved: dict[str, Any]) -> None:
        for optimizer, state in zip(self.optimizers, self._cut_anew(saved["optimizers"]), strict=True):
            optimizer.load_state_dict(state)
        self.replicas.buffers = saved["buffers"]
        if self.compressor:
            self.compressor.load(saved["left_out"])
            self.compressor.of_clients = saved.get("of_clients", {})

    def _cut_anew(self, states: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Give the optimizers' saved states this run's pieces. Another backend has cut the workers differently."""
        if len(states) == len(self.optimizers):
            return states
        lengths = [len(each.parameter) for each in self.optimizers]
        leaves, structure = zip(*map(tree_flatten, states), strict=True)
        parts = [
            torch.cat(own).split(lengths) if isinstance(own[0], Tensor) and own[0].dim() else [own[0]] * len(lengths)
            for own in zip(*leaves, strict=True)
        ]
        return [
            tree_map_only(Tensor, Tensor.clone, tree_unflatten(own, structure[0])) for own in zip(*parts, strict=True)
        ]
