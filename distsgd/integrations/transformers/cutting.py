"""Tries out, on a few samples, how the batches of a `Trainer` can be cut."""

import copy
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import Any

import torch
from torch import Tensor, nn

from distsgd.integrations.patching import patched
from distsgd.integrations.seeding import seeded
from distsgd.integrations.split.passes import Passes
from distsgd.split_batch.cutting import losses
from distsgd.split_batch.cutting.gradient_check import Measured, best_way
from distsgd.split_batch.cutting.loss_graph import class_weights_of, form_of
from distsgd.split_batch.options import Cutting, Loss
from distsgd.split_batch.quotas import Batch

MOST_TRIED = 8  # samples
MOST_SEARCHED = 128  # samples, for two with different labels
LAST_TENSORS = 16  # whose gradients are compared. They cover a transformer's last block, with its router
MOST_IN_LAYER = 48  # tensors of a module that counts as one layer
MOST_VALUES = 4096  # of each gradient
FACTOR = 128.0  # on the loss, so that its gradient does not vanish in float16


class CuttingCheck:
    """The comparison of one batch with its two parts. `items_in` counts the tokens by which a loss is divided."""

    def __init__(self, trainer: Any, passes: Passes, items_in: Callable[[list[Any]], Any]) -> None:
        self.trainer = trainer
        self.passes = passes
        self.items_in = items_in
        self._class_weights: Tensor | None = None

    def find(self) -> Cutting:
        args = self.trainer.args
        gpus = max(1, args.n_gpu)
        count = min(self.passes.own.batch_size // gpus, MOST_TRIED)
        if count < 2 and self.passes.own.batch_size < self.passes.shape.batch_size:
            return Cutting()  # a machine with more memory can tell
        with seeded(0), patched(args, {"_n_gpu": min(args.n_gpu, 1), "prediction_loss_only": True}), self._evaluating():
            try:
                found = self._compare(self._unlike_samples(max(2, count)))
            except Exception as error:  # it may need batches of its own size, or have no loss outside of training
                problem = str(error).partition("\n")[0]
                self.passes.options.why_whole = f"trying to cut one has failed ({type(error).__name__}: {problem})"
                return Cutting(Loss.JOINT)
        if gpus > 1 and found.loss == Loss.TOKEN_MEAN:
            self.passes.options.why_whole = "DataParallel gives each GPU a mean of its own; torchrun would not"
            return Cutting(Loss.JOINT)
        return found

    def _unlike_samples(self, count: int) -> Batch:
        """Sort them by their labels, so that the two parts differ. Weights that depend on a label then show."""
        spread = self.passes.data.examples(MOST_SEARCHED // count * count)
        first, *others = (spread[start :: len(spread) // count] for start in range(len(spread) // count))
        labels = self._labels_of([first])
        if len({*labels.values()}) == 1:
            labels |= self._labels_of(others)
        ranked = sorted(labels, key=labels.__getitem__)
        return ranked[: count // 2] + ranked[count // 2 - count :] if len(ranked) >= count else first

    def _labels_of(self, batches: list[Batch]) -> dict[int, tuple[float, ...]]:
        """Return the number and the sum of each sample's labels."""
        found: dict[int, tuple[float, ...]] = {}
        for samples, batch in zip(batches, self.passes.examples(*batches), strict=True):
            labels = batch.get("labels") if isinstance(batch, Mapping) else None
            if isinstance(labels, Tensor) and labels.shape[:1] == (len(samples),):
                for sample, own in zip(samples, labels.cpu(), strict=True):
                    found[sample] = int(own.ne(-100).sum()), float(own[own != -100].sum())
        return found

    def _compare(self, samples: Batch) -> Cutting:
        border = max(1, (len(samples) - 1) // 2)
        sizes = [border, len(samples) - border]
        whole, again, *parts = self.passes.examples(samples, samples, samples[:border], samples[border:])
        if not all(map(torch.equal, losses.tensors_in(whole), losses.tensors_in(again))):  # as with MLM's masks
            parts = [{key: whole[key][rows] for key in whole} for rows in (slice(border), slice(border, None))]
        items = self.items_in([whole])
        of_parts = [self._measure(each, items) for each in parts]
        of_whole = self._measure(whole, items)
        ways = losses.weights_by_way(whole, parts, sizes, self._class_weights)
        ways = losses.fitting(ways, of_whole.loss, [each.loss for each in of_parts], self._is_coarse)
        if any(each.any() for each in of_whole.gradients):
            return best_way(ways, of_whole, of_parts, self._is_coarse)
        if self._is_coarse and Cutting(Loss.SUM) not in ways:
            self.passes.options.why_whole = (
                "its gradients cannot be tried out, and its loss alone is too coarse to tell"
            )
            return Cutting(Loss.JOINT)
        return next(iter(ways), Cutting(Loss.JOINT))

    def _measure(self, batch: Any, items: Any) -> Measured:
        """It has no gradients if the model is sharded, or if its loss has none outside of training."""
        trainer = self.trainer
        trained = [each for each in trainer.model.parameters() if each.requires_grad]
        last = [] if self.passes.participant.processes.are_sharded else trained[-LAST_TENSORS:]
        inputs = trainer._prepare_inputs(copy.copy(batch))
        if getattr(trainer.args, "use_liger_kernel", False):  # outside of training, it would build all logits
            inputs = {**inputs, "skip_logits": True}
        with torch.set_grad_enabled(bool(last)), _saving_from(last, trainer.model):
            with trainer.compute_loss_context_manager():
                loss = trainer.compute_loss(trainer.model, inputs, num_items_in_batch=items).mean()
            if loss.grad_fn is None:
                return Measured(float(loss), [])
            self._class_weights = class_weights_of(loss)
            self.passes.looks.forms.add(form_of(loss))
            gradients = torch.autograd.grad(loss * FACTOR, last, materialize_grads=True)
        values = [each.flatten()[:: each.numel() // MOST_VALUES | 1].to("cpu", torch.float32) for each in gradients]
        return Measured(float(loss.detach()), values)

    @property
    def _is_coarse(self) -> bool:
        args = self.trainer.args
        is_narrow = any(each.itemsize < 4 for each in self.trainer.model.parameters())
        return bool(args.fp16 or args.bf16 or is_narrow or args.device.type != "cpu")

    @contextmanager
    def _evaluating(self) -> Iterator[None]:
        modes = {each: each.training for each in self.trainer.model.modules()}
        self.trainer.model.eval()
        try:
            yield
        finally:
            for each, mode in modes.items():
                each.training = mode


@contextmanager
def _saving_from(weights: list[nn.Parameter], model: nn.Module) -> Iterator[None]:
    """Keep no activations before the first layer with such a weight. Outside of training, nothing is checkpointed."""
    has_begun = []
    wanted = {*weights}
    with ExitStack() as stack:
        for module in model.modules():
            own = {*module.parameters()}
            if len(own) <= MOST_IN_LAYER and not wanted.isdisjoint(own):  # it may use its children's weights by itself
                stack.enter_context(module.register_forward_pre_hook(lambda *_: has_begun.append(True)))
        with torch.autograd.graph.saved_tensors_hooks(lambda each: each.detach() if has_begun else None, _unpacked):
            yield


def _unpacked(saved: Tensor | None) -> Tensor:
    if saved is None:
        raise RuntimeError("the model uses its last weights outside of their modules")
    return saved
