"""The gradients and the optimizers' steps of a whole stack. Iterates and gradients are matrices (rows, d)."""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

import torch
from torch import Tensor

from distsgd.core.torch_shortcuts import version
from distsgd.runner.problems.optimizer import LocalOptimizer, clipping_factor
from distsgd.runner.runtimes.metrics import norm_of
from distsgd.runner.simulator.gradients.backend import Backend
from distsgd.runner.simulator.stacked.chunks import Chunk, Measured, chunks_of
from distsgd.runner.simulator.stacked.rows import NotStackableError
from distsgd.runner.simulator.stacked.run_state import RunState

Rule = Callable[[LocalOptimizer, Tensor, Tensor], Tensor]  # (optimizer, x, g) -> the new x


@dataclass
class Deferred:
    """A gradient that the step computes which uses it. It is never stored whole."""

    x: Tensor
    draw: int
    version: int
    value: Tensor | None = None
    is_used: bool = False

    def use(self) -> None:
        if self.is_used or version(self.x) != self.version:
            raise NotStackableError("the method declares steps_in_place, but reuses a gradient or changes its x first")
        self.is_used = True


class Steps:
    """If the method steps `in_place`, it never reads an old x.

    If it is about to take some steps `alone`, each chunk takes all of them at once, and so stays in the cache.
    """

    alone = 1

    def __init__(
        self, run_states: Sequence[RunState], backend: Backend | None, in_place: bool, is_measured: Measured
    ) -> None:
        self.run_states, self.first, self.in_place = run_states, run_states[0], in_place
        self.ahead = deque[Tensor]()  # the losses of the steps that were taken before the method asked for them
        self.chunks = chunks_of(run_states, backend, is_measured)
        self.losses = self.first.replicas.problem.x0.new_zeros(0)  # of the last gradients

    def gradient(self, g: Tensor | Deferred, plus: Sequence[Any] = ()) -> Tensor:
        """Return a gradient as a matrix. The other models of `plus` are matrices too."""
        if isinstance(g, Tensor):
            return g.contiguous()
        if g.value is None:
            g.use()
            x = g.x.contiguous()
            g.value = out = torch.empty_like(x)
            self._with_losses(lambda chunk: chunk.gradients(x[chunk.rows], g.draw, out[chunk.rows], plus=plus))
        return g.value

    def norms(self) -> Tensor | None:
        """Return the norm of each row's last measured gradient."""
        norms = [chunk.norms for chunk in self.chunks if chunk.norms is not None]
        return torch.cat(norms) if len(norms) == len(self.chunks) else None

    def measure(self, g: Tensor, step: int) -> None:
        """Let a mean count in place of the gradients that it was taken of."""
        for chunk in self.chunks:
            if chunk.is_measured(step):
                chunk.norms = norm_of(g[chunk.rows])

    def descend(self, x: Tensor, g: Tensor | Deferred, prepared: bool) -> Tensor:
        if not self.first.is_plain:
            return self.moved(x, g, lambda optimizer, x, g: optimizer.descend(x, g, prepared), clips=not prepared)

        def step(chunk: Chunk, rows: Tensor, g: Tensor | Deferred) -> Tensor | None:
            if isinstance(g, Deferred):
                return chunk.gradients(g.x[chunk.rows], g.draw, rows, chunk.minus_rates(rows))
            rows.addcmul_(g[chunk.rows], chunk.minus_rates(rows)[:, None])
            return None

        return self._by_chunks(x, g, step)

    def moved(self, x: Tensor, g: Tensor | Deferred, rule: Rule, clips: bool = True) -> Tensor:
        """Return x after each optimizer has applied the rule to its part."""

        def step(chunk: Chunk, rows: Tensor, g: Tensor | Deferred) -> Tensor | None:
            own = torch.empty_like(rows) if isinstance(g, Deferred) else g[chunk.rows]
            losses = chunk.gradients(g.x[chunk.rows], g.draw, own) if isinstance(g, Deferred) else None
            for optimizer, part, gradient in chunk.parts(rows, self._clipped(own) if clips else own):
                new = rule(optimizer, part, gradient)
                if not optimizer.overwrites_x:
                    part.copy_(new)
            return losses

        return self._by_chunks(x, g, step)

    def prepared(self, x: Tensor, g: Tensor | Deferred, plain: bool) -> Tensor:
        x, g = x.contiguous(), self._clipped(self.gradient(g))
        if self.first.joins_rows:
            return self.first.optimizers[0].prepared(x, g, plain)
        parts = (part for chunk in self.chunks for part in chunk.parts(x[chunk.rows], g[chunk.rows]))
        return torch.stack([optimizer.prepared(own_x, own_g, plain) for optimizer, own_x, own_g in parts])

    def _by_chunks(self, x: Tensor, g: Tensor | Deferred, step: Callable[..., Tensor | None]) -> Tensor:
        if isinstance(g, Deferred) and g.value is None and g.x.is_contiguous():
            g.use()
            if self.ahead or (self.alone > 1 and self.in_place and self.chunks[1:]):
                return self._from_ahead(x, g, step)
        else:
            g = self.gradient(g)
        new = x if self.in_place and x.is_contiguous() else x.new_empty(x.shape)

        def on(chunk: Chunk) -> Tensor | None:
            return step(chunk, new[chunk.rows] if new is x else new[chunk.rows].copy_(x[chunk.rows]), g)

        self._with_losses(on)
        return new

    def _from_ahead(self, x: Tensor, g: Deferred, step: Callable[..., Any]) -> Tensor:
        def on(chunk: Chunk) -> Tensor:
            rows, losses = x[chunk.rows], []
            for draw in range(g.draw, g.draw + self.alone):
                for run_state in (piece.run_state for piece in chunk.pieces if piece.workers.start == 0):
                    run_state.past_rates.append(run_state.optimizers[0].lr)
                losses.append(step(chunk, rows, replace(g, draw=draw)))
            return torch.stack(losses)

        if not self.ahead:
            self.ahead.extend(torch.cat(self.first.replicas.map(on, self.chunks), 1))
        self.losses = self.ahead.popleft()
        for run_state in self.run_states:
            run_state.past_rates.popleft()
        return x

    def _with_losses(self, function: Callable[[Chunk], Tensor | None]) -> None:
        losses: list[Any] = self.first.replicas.map(function, self.chunks)
        if losses[0] is not None:
            self.losses = torch.cat(losses) if losses[1:] else losses[0]

    def _clipped(self, g: Tensor) -> Tensor:
        return g if self.first.clip_norm is None else g * clipping_factor(g, self.first.clip_norm)
