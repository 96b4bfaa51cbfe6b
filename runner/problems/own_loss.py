"""A user's loss, `problem.loss`, and the check that it is a mean over samples."""

import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from distsgd.core.conf.build import build, check_options, locate, parameters_of
from distsgd.runner.errors import require
from distsgd.runner.problems.losses import counted
from distsgd.runner.problems.outputs import Outputs, as_leaves, described, logits_of, of_sample, tensors_in, widened
from distsgd.runner.problems.users_errors import refusing

KEY = "problem.loss"


class OwnLoss:
    """Calls a function of (outputs, targets), or an instance of a class such as torch.nn.HuberLoss.

    The node's other keys are the arguments of the function or the class. If the call has an argument `parameters`, it
    gets the model's trained tensors, for a regularizer.
    """

    def __init__(self, node: Mapping[str, Any]) -> None:
        self.node, self.name = node, str(node.get("_target_"))
        self.call: Callable[..., Any] = locate(node.get("_target_"), KEY)
        if inspect.isclass(self.call):
            with refusing(KEY, self.name, "cannot be built"):
                self.call = build(node, KEY)
        else:
            options = {name: value for name, value in node.items() if name != "_target_"}
            check_options(self.call, options, KEY, 2, ["parameters"])
            self.call = partial(self.call, **options)
        call = self.call
        if isinstance(call, nn.Module):
            problem, remedy = "has parameters, which would not be trained", "move them into the model"
            require(not any(each.requires_grad for each in call.parameters()), KEY, self.name, problem, remedy)
            call = call.forward
        self.takes_parameters = "parameters" in parameters_of(call)

    def to(self, device: torch.device, dtype: torch.dtype) -> OwnLoss:
        """Return another instance, whose buffers are on this device."""
        other = OwnLoss(self.node)
        if isinstance(other.call, nn.Module):
            other.call.to(device, dtype)
        return other

    def __call__(self, outputs: Outputs, targets: Tensor, parameters: Sequence[Tensor]) -> Tensor:
        """Return the mean loss of a batch, in at least float32."""
        outputs = widened(logits_of(outputs) if self.name.startswith("torch.") else outputs)
        if targets.is_floating_point():
            targets = targets.to(logits_of(outputs).dtype)
            if self.name.startswith("torch.") and outputs.shape == (*targets.shape, 1):  # these would broadcast
                targets = targets[..., None]
        loss = self.call(outputs, targets, **({"parameters": [*parameters]} if self.takes_parameters else {}))
        require(isinstance(loss, Tensor), KEY, self.name, f"returns a {type(loss).__name__}", "return a tensor")
        mean: Tensor = loss.mean()
        return mean

    def check(self, outputs: Outputs, targets: Tensor, parameters: Sequence[Tensor]) -> None:
        """Refuse a loss that is no mean over samples. Its results would depend on how processes divide the batches."""
        outputs, parameters = as_leaves(outputs), [each.detach() for each in parameters]
        leaves = [each for each in tensors_in(outputs) if each.requires_grad]
        shapes = f"outputs {described(outputs)} and targets {tuple(targets.shape)}"
        with torch.enable_grad(), refusing(KEY, self.name, f"fails on {shapes}"):
            whole = self(outputs, targets, parameters)
            problem, remedy = "has no gradient", "compute it from the outputs with torch, without detach or argmax"
            require(whole.requires_grad, KEY, self.name, problem, remedy)
            samples = [(of_sample(outputs, at), own) for at, own in enumerate(targets.split(1)) if size(own)]
            parts = torch.stack([self(*each, parameters) * size(each[1]) for each in samples]).sum() / size(targets)
            gradient, expected = (_flat_gradient(each, leaves) for each in (whole, parts))
        if not logits_of(outputs).isfinite().all():  # the model's fault
            return
        problem, remedy = "is NaN or infinite on the first batch, or its gradient is", "look for a log or a root of 0"
        require(whole.isfinite() and gradient.isfinite().all(), KEY, self.name, problem, remedy)
        is_mean = whole.isclose(parts, rtol=1e-3, atol=1e-5) and (gradient - expected).norm() <= 1e-2 * expected.norm()
        remedy = f"return each sample's own loss or their mean, not a sum, and see that {shapes} do not broadcast"
        require(is_mean, KEY, self.name, "gives a batch another loss than the mean of its samples' losses", remedy)


def _flat_gradient(loss: Tensor, leaves: list[Tensor]) -> Tensor:
    return torch.cat([each.flatten() for each in torch.autograd.grad(loss, leaves, materialize_grads=True)])


def size(targets: Tensor) -> Tensor | int:
    """Return how many terms the loss of these targets is a mean of: the samples, or the tokens that count."""
    return len(targets) if targets.is_floating_point() else counted(targets)
