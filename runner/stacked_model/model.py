"""The gradients and scores of k copies of a problem's model, and the test of whether a model can be stacked."""

import copy
import math
from collections.abc import Iterable, Mapping, Sequence

import torch
from torch import Tensor, nn

from distsgd.runner.losses import IGNORED
from distsgd.runner.problem import Problem
from distsgd.runner.randomness import kept_generators, seeded_torch
from distsgd.runner.stacked_model.passes import Key, Pass
from distsgd.runner.stacked_model.recording import Recording, record, require

CPU_BYTES = 8 << 20
GPU_BYTES = 2 << 30


class StackedModel:
    """The passes of k copies of a model. No call changes this object, so threads may share it."""

    def __init__(self, problem: Problem, batch: tuple[Tensor, Tensor], training: Recording, scoring: Recording) -> None:
        self._training, self._scoring = training, scoring.steps
        self._smoothing = problem.label_smoothing
        self._budget = (CPU_BYTES if problem.device.type == "cpu" else GPU_BYTES) // problem.dtype.itemsize
        self._dimension = problem.dimension
        self._width = sum(math.prod(step.shape) for step in training.steps)
        self.is_per_sample = training.is_per_sample
        self.rows = max(1, self._budget // (problem.dimension + len(batch[1]) * self._width))
        self.is_rowwise_exact = False

    def gradients(
        self,
        xs: Tensor,
        inputs: Tensor,
        labels: Tensor,
        out: Tensor,
        *,
        buffers: Mapping[str, Tensor],
        keys: Sequence[Key],
        scale: Tensor | None = None,
    ) -> Tensor:
        """Write the gradients at `xs` (k, d) into `out`, and return the losses (k,). No label (k, B) may be ignored.

        With `scale` (k,), add that multiple of each gradient to `out`, which may be `xs` itself.
        `buffers` holds the k versions of each buffer, and is updated. Only dropout reads the `keys`.
        """
        steps, batch = self._training.steps, labels.shape[1]
        run = Pass(xs, buffers, out, scale is not None, keys)
        logits, backwards = run.forward(steps, inputs)
        logs = logits.log_softmax(2)
        targets = torch.full_like(logs, self._smoothing / logs.shape[2])
        targets.scatter_(2, labels.unsqueeze(2), 1 - self._smoothing + self._smoothing / logs.shape[2])
        losses = (logs * targets).sum((1, 2)).div_(-batch)
        delta = logs.exp_().sub_(targets).mul_(1 / batch if scale is None else scale.view(-1, 1, 1) / batch)
        run.backward(steps, backwards, delta)
        for name in self._training.counters:
            buffers[name].add_(1)
        return losses

    def scores(self, xs: Tensor, batches: Iterable[tuple[Tensor, Tensor]], *, buffers: Mapping[str, Tensor]) -> Tensor:
        """Score each row of `xs` (k, d) on all batches. Return the fields of `Score` as float64 (k, 4)."""
        totals = xs.new_zeros(len(xs), 4, dtype=torch.float64)
        for inputs, labels in batches:
            rows = max(1, self._budget // (len(labels) * self._width))
            for start in range(0, len(xs), rows):
                some = slice(start, start + rows)
                run = Pass(xs[some], {name: each[some] for name, each in buffers.items()})
                logits, _ = run.forward(self._scoring, inputs.expand(len(run.xs), *inputs.shape))
                totals[some] += _scores(logits, labels)
        return totals


def _scores(logits: Tensor, labels: Tensor) -> Tensor:
    labels = labels.expand(len(logits), -1)
    losses = nn.functional.cross_entropy(logits.mT, labels, reduction="none")
    top5 = (logits.topk(5).indices == labels[..., None]).sum(2) if logits.shape[2] > 5 else losses * math.nan
    columns = logits.argmax(2) == labels, losses, labels != IGNORED, top5
    return torch.stack([each.sum(1, dtype=torch.float64) for each in columns], 1)


def stacked_model(problem: Problem, batch: tuple[Tensor, Tensor]) -> StackedModel | None:
    """Return the stacked version of a problem's model, or None if it has none. This changes nothing else."""
    try:
        with kept_generators(), seeded_torch(0, "stacking", device=problem.device):
            return _stack(problem, batch)
    except Exception:  # a user's model may raise anything; if it is broken, `Problem.gradient` will say so
        return None


def _stack(problem: Problem, batch: tuple[Tensor, Tensor]) -> StackedModel:
    inputs, labels = batch
    require(type(problem) is Problem and problem.forward is problem.model, "the problem is special, or compiled")
    require(not (problem.autocast or problem.channels_last or problem.accumulate > 1), "an option is not supported")
    require(type(batch) is tuple and inputs.is_floating_point() and labels.dim() == 1, "the samples are text")
    require(all(each.requires_grad for each in problem.model.parameters()), "a parameter is frozen")
    require(not _has_hooks(problem.model), "the model has hooks")
    twin = copy.deepcopy(problem.model)
    stacked = StackedModel(problem, batch, record(twin, inputs, True), record(twin, inputs, False))
    _compare(stacked, Problem(twin, dtype=torch.float64, label_smoothing=problem.label_smoothing), batch)
    return stacked


def _has_hooks(model: nn.Module) -> bool:
    owners = [*model.modules(), nn.modules.module]  # torch keeps the hooks for all modules in that file
    hooks = [each for owner in owners for name, each in vars(owner).items() if name.endswith("_hooks")]
    for parameter in model.parameters():
        with parameter.register_hook(lambda _: None) as handle:  # the only public way to a tensor's hooks
            hooks.append(len(handle.hooks_dict_ref()) > 1)
    return any(hooks)


def _compare(stacked: StackedModel, problem: Problem, batch: tuple[Tensor, Tensor]) -> None:
    """Require that two rows get the results of `problem`, which is on the CPU in float64.

    In float32, rounding flips some ReLUs, and a tolerance for that would hide mistakes. The batch size differs from
    the recorded one, in case the model depends on it.
    """
    size = 3 if len(batch[1]) == 4 else 4
    chosen = torch.arange(2 * size).view(2, size) % len(batch[1])
    inputs, labels = batch[0].cpu()[chosen].double(), batch[1].cpu()[chosen].clamp(min=0)
    inputs += 0.1 * torch.randn_like(inputs)
    xs = problem.x0 + 0.01 * torch.randn(2, problem.dimension)
    own = dict(problem.model.named_buffers())
    initial = {name: each.clone() for name, each in own.items()}
    buffers = {name: torch.stack([each, each]) for name, each in own.items()}
    out = torch.full_like(xs, math.nan)
    losses = stacked.gradients(
        xs, inputs, labels, out, buffers=buffers, keys=[(problem.seed, (0,)), (problem.seed, (1,))]
    )
    scores = stacked.scores(xs, [(inputs[0], labels[0])], buffers=buffers)
    for row, x in enumerate(xs):
        for name, each in own.items():
            each.copy_(initial[name])
        loss, gradient = problem.gradient(x, (inputs[row].clone(), labels[row]), (row,))
        score = problem.evaluate(x, [(inputs[0].clone(), labels[0])])
        pairs = [(losses[row], loss), (out[row], gradient), (scores[row, 1], loss.new_tensor(score.loss))]
        pairs += [(buffers[name][row], each) for name, each in own.items()]
        for ours, theirs in pairs:
            require((ours - theirs).abs().max() <= 1e-9 * theirs.abs().max() + 1e-12, "the results differ")
