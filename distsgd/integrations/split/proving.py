"""Finds out how batches can be cut: an added machine runs the script on one batch, and then on its two parts.

These passes train nothing. They have no dropout, the same other noise, and BatchNorm's running statistics.
"""

import atexit
import copy
import math
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from distsgd.integrations.seeding import seeded
from distsgd.split_batch.checks.probes import is_coarse, sampling
from distsgd.split_batch.cutting import losses
from distsgd.split_batch.cutting.gradient_check import Measured, best_way
from distsgd.split_batch.cutting.loss_graph import class_weights_of, counts_of, form_of
from distsgd.split_batch.cutting.same_draws import Draw, SameDraws, rows_of
from distsgd.split_batch.options import Cutting, Loss
from distsgd.split_batch.quotas import Batch
from distsgd.split_batch.split import Split

MOST_SAMPLES = 32
SEARCHED = 96  # samples, for the shortest and the longest
MOST_FAILURES = 3  # passes without a result
HAS_FAILED = "failed-on-a-part"  # in the launcher's folder


class Proof:
    """One comparison, on one process. `read` gives the script's batches of some samples out of the `spread` ones."""

    def __init__(
        self, split: Split, spread: Callable[[int], Batch], read: Callable[..., list[Any]], folder: Path
    ) -> None:
        self.split = split
        self.asked_at = split.asked_for_proof
        self.batches: list[Any] = []  # the whole, its head and its tail
        self._spread = spread
        self._read = read
        self._marker = folder / HAS_FAILED
        self._rows: list[range] = []
        self._measured: list[Measured] = []
        self._logged: list[dict[str, Any]] = []  # in each of these passes
        self._failures = 0
        self._weights: list[Tensor] = []  # at which the whole was computed
        self._draws: list[Draw] = []
        self._forms: set[object] = set()
        self._ways: dict[Cutting, list[float]] = {}
        self._is_coarse = False
        self._running: ExitStack | None = None

    def coming(self) -> list[tuple[Batch, Any]]:
        """Return the rows and the batch of each pass of this step. Unless that is free, it has only one."""
        if self._marker.exists():
            self.give_up()
            return []
        is_free = self.split.options.is_free
        if is_free or not self._measured:
            with self._noting_failure():
                self._choose_batches()
        passes = [([*rows], copy.deepcopy(batch)) for rows, batch in zip(self._rows, self.batches, strict=True)]
        return passes if is_free else [passes[len(self._measured)]]

    def _choose_batches(self) -> None:
        """The head gets the shortest samples and the lowest labels, and the tail all kinds. So the two differ much."""
        options = self.split.options
        units = min(min(options.own.batch_size, options.shape.batch_size) // options.grain, MOST_SAMPLES)
        count, border = units * options.grain, max(1, units // 3) * options.grain
        spread = self._spread(max(SEARCHED, count))
        keys = [*map(losses.size_and_labels, self._read(*([each] for each in spread)))]
        ranked = [sample for _, sample in sorted(zip(keys, spread, strict=True))]
        gap = (len(ranked) - border) // (count - border)
        samples = ranked[:border] + ranked[::-gap][: count - border]
        self._rows = [range(count), range(border), range(border, count)]
        whole, again, *parts = self._read(samples, samples, samples[:border], samples[border:])
        if not all(map(torch.equal, losses.tensors_in(whole), losses.tensors_in(again))):  # as with augmentation
            parts = [rows_of(whole, part, rows, count) for part, rows in zip(parts, self._rows[1:], strict=True)]
        self.batches = [whole, *parts]
        self._measured, self._weights, self._draws, self._forms = [], [], [], set()

    def begin_pass(self) -> None:
        self._running = stack = ExitStack()
        stack.enter_context(self._noting_failure())
        if not self.split.options.is_free:
            stack.enter_context(self._at_first_weights())
        stack.enter_context(self.split.batch_norms.frozen())
        stack.enter_context(torch.compiler.set_stance("force_eager"))
        stack.enter_context(seeded(0))
        mode = stack.enter_context(SameDraws(self._draws, self._rows[len(self._measured)], len(self._rows[0])))
        self._draws = self._draws if self._measured else mode.draws

    def backward(self, backward: Callable[[float], object], loss: Tensor, logged: Mapping[str, Any]) -> None:
        """`backward` gets the factor for the script's `loss`. A second one in the same pass ends the proof."""
        if self._running is None:
            self.give_up()
            backward(0.0)
            return
        split = self.split
        self._forms.add(form_of(loss))
        if not self._measured:
            sizes = [*map(len, self._rows[1:])]
            whole, *parts = self.batches
            self._ways = losses.weights_by_way(whole, parts, sizes, counts_of(loss), class_weights_of(loss))
            self._is_coarse = is_coarse(loss, split.parameters)
        with self._running, sampling(loss, split.parameters, discards=True) as gradients:
            backward(float(not split.is_sharded))
        self._running = None
        self._logged[len(self._measured) :] = [{name: torch.as_tensor(x).tolist() for name, x in logged.items()}]
        self._measured.append(measured := Measured(float(loss.detach()), gradients))
        if not (math.isfinite(measured.loss) and all(each.isfinite().all() for each in gradients)):
            self._fail()
        elif len(self._measured) == len(self._rows):
            split.answer(*losses.with_logs(self._compare(*self._measured), self._ways, self._logged, self._is_coarse))

    def _compare(self, whole: Measured, *parts: Measured) -> Cutting:
        """A sharded model shows no gradients. Its loss alone must then be exact, or clearly a sum."""
        ways = losses.fitting(self._ways, whole.loss, [each.loss for each in parts], self._is_coarse)
        if len(self._forms) == 1 and any(each.any() for each in whole.gradients):
            return best_way(ways, whole, parts, self._is_coarse)
        is_telling = self.split.is_sharded and (Cutting(Loss.SUM) in ways or not self._is_coarse)
        return next(iter(ways if is_telling else ()), Cutting(Loss.JOINT))

    def end_pass(self) -> None:
        """Note that the script has gone on. It may have left out its backward pass."""
        if self._running is not None:
            self._running.close()
            self._running = None
            self._fail()

    def _fail(self) -> None:
        self._measured = []
        self._failures += 1
        if self._failures >= MOST_FAILURES:
            self.give_up()

    def give_up(self) -> None:
        self.split.answer(Cutting(Loss.JOINT))

    @contextmanager
    def _at_first_weights(self) -> Iterator[None]:
        """The others train on between the passes. The copies stay in the host's memory."""
        tensors = self.split.weights_and_buffers
        now = [each.to("cpu", copy=True) for each in tensors]
        self._weights = self._weights or now
        for each, value in zip(tensors, self._weights, strict=True):
            each.data.copy_(value)
        yield
        for each, value in zip(tensors, now, strict=True):
            each.data.copy_(value)

    @contextmanager
    def _noting_failure(self) -> Iterator[None]:
        """A script may need batches of its own size. After its restart, this machine then answers without trying."""

        def note() -> None:
            if isinstance(getattr(sys, "last_value", None), Exception):
                self._marker.touch()

        atexit.register(note)
        yield
        atexit.unregister(note)
