"""Lets a `Trainer` compute only this machine's quota of each step.

The trainer still counts its own batches. Each but the last gets one pass or none, and the last gets all that are left.
"""

import copy
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

import torch
from torch import Tensor

from distsgd.integrations.patching import patched
from distsgd.integrations.seeding import seeded
from distsgd.integrations.split.passes import Passes
from distsgd.own_loop.split import losses
from distsgd.own_loop.split.terms import Cutting, Loss

MOST_TRIED = 8  # samples, whose loss is compared with that of their parts


class SplitTrainer:
    """One training's split batch. `count` and `compute` are the trainer's own get_batch_samples and training_step."""

    def __init__(self, trainer: Any, passes: Passes, count: Callable[..., Any], compute: Callable[..., Any]) -> None:
        self.trainer = trainer
        self.passes = passes
        self._count = count
        self._compute = compute
        self._items: Any = None  # by which each loss is divided
        passes.terms.find_cutting = self._try_cutting
        passes.scale = 1.0

    def time_passes(self) -> None:
        for batch in self.passes.trial():
            with patched(self.trainer, {"current_gradient_accumulation_steps": 1} | self._spare_metrics()):
                self._compute(self.trainer.model_wrapped, batch, self._items_in([batch]))

    def batches(self, count: int) -> tuple[list[Any], Any]:
        """Begin a step. The trainer uses these batches only to count tokens and operations."""
        passes = self.passes
        step = self.trainer.state.global_step
        accumulation = passes.own.accumulation
        epoch, step = divmod(step, -(-passes.length // accumulation)) if passes.length else (0, step)
        passes.open(epoch, step * accumulation)
        batches = self._count_items()
        return [batches[place % len(batches)] for place in range(count)], self._items

    def training_step(self, model: Any) -> Tensor:
        """Return the whole step's loss for its last batch."""
        passes = self.passes
        accelerator = self.trainer.accelerator
        if not accelerator.sync_gradients:
            if passes.left > 1:
                self._take_pass(model)
            return torch.zeros((), device=self.trainer.args.device)
        while True:
            while passes.left:
                with accelerator.no_sync(model) if passes.left > 1 else nullcontext():
                    self._take_pass(model)
            if passes.is_complete():
                return torch.tensor(passes.split.loss, device=self.trainer.args.device)
            self._count_items()

    def _take_pass(self, model: Any) -> None:
        trainer = self.trainer
        passes = self.passes
        plain = trainer.accelerator.backward

        def backward(loss: Tensor, **options: Any) -> None:
            passes.backward(lambda weighted: plain(weighted, **options), loss)

        batch = passes.take()
        if passes.is_idle:
            backward(torch.zeros((), device=trainer.args.device))
            return
        trainer.current_gradient_accumulation_steps = passes.accumulated
        if passes.current and "_buffered_inputs" in (own := vars(trainer)):
            number = trainer.state.global_step * passes.own.accumulation + passes.current.number
            if own.get("_step") != number:  # GRPO counts its passes, to know when to generate
                own.update(_step=number, _buffered_inputs=None)
        with patched(trainer.accelerator, {"backward": backward}):
            self._compute(model, batch, self._items)

    def _items_in(self, batches: list[Any]) -> Any:
        return self._count(iter(batches), len(batches), self.trainer.args.device)[1]

    def _count_items(self) -> list[Any]:
        """Count the whole step's tokens, so that each batch gets the loss that it would have on the first machine."""
        passes = self.passes
        args = self.trainer.args
        batches = passes.read_ahead(passes.left)
        self._items = self._items_in(batches)
        if self._items is None or (passes.split.is_plain and passes.work.fraction == 1):
            return batches
        with patched(args, {"average_tokens_across_devices": False}):
            own = self._items_in([each for each, parts in zip(batches, passes.work.parts, strict=True) if parts])
        [total] = passes.split.totals([0.0 if own is None else float(torch.as_tensor(own).sum())], passes.work)
        total *= passes.own.processes / passes.shape.processes
        total /= 1 if args.average_tokens_across_devices else args.world_size * max(1, args.n_gpu)
        self._items = torch.full_like(torch.as_tensor(self._items), max(total, 1e-9), dtype=torch.float32)
        return batches

    def _spare_metrics(self) -> dict[str, Any]:
        """TRL's trainers log a mean of all losses that they compute."""
        own = vars(self.trainer)
        return {name: copy.deepcopy(own[name]) for name in ("_metrics", "_total_train_tokens") if name in own}

    def _is_coarse(self) -> bool:
        args = self.trainer.args
        is_narrow = any(each.itemsize < 4 for each in self.trainer.model.parameters())
        return bool(args.fp16 or args.bf16 or is_narrow or args.device.type != "cpu")

    def _try_cutting(self) -> Cutting:
        trainer = self.trainer
        samples = self.passes.data.examples(max(3, min(self.passes.own.batch_size, MOST_TRIED)))
        border = max(1, (len(samples) - 1) // 2)
        modes = {each: each.training for each in trainer.model.modules()}

        def loss_of(batch: Any) -> float:
            with trainer.compute_loss_context_manager():
                inputs = trainer._prepare_inputs(copy.copy(batch))
                return float(trainer.compute_loss(trainer.model, inputs, num_items_in_batch=items).mean())

        with seeded(0), torch.no_grad(), patched(trainer, self._spare_metrics()):
            trainer.model.eval()
            try:
                whole, again, *parts = self.passes.examples(samples, samples, samples[:border], samples[border:])
                if not all(map(torch.equal, losses.tensors_in(whole), losses.tensors_in(again))):  # as with MLM's masks
                    parts = [{key: whole[key][rows] for key in whole} for rows in (slice(border), slice(border, None))]
                items = self._items_in([whole])
                return losses.by_trying(loss_of, whole, parts, [border, len(samples) - border], self._is_coarse())
            except Exception:  # it may need batches of its own size, or have no loss outside of training
                return Cutting(Loss.JOINT)
            finally:
                for each, mode in modes.items():
                    each.training = mode
