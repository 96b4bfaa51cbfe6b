"""Small optimizers that break the assumptions of methods in the same ways as well-known ones."""

import random

import numpy as np
import torch
import torch.distributed as dist


class Plain(torch.optim.Optimizer):
    def __init__(self, parameters, lr=0.05):
        super().__init__(parameters, {"lr": lr})

    @torch.no_grad()
    def step(self, closure=None):
        for group in self.param_groups:
            for each in group["params"]:
                if each.grad is not None:
                    self.update(each, self.state[each], group["lr"] or 0.05)

    def update(self, weights, state, lr):
        weights.sub_(weights.grad, alpha=lr)


class Masters(Plain):
    """Steps a precise copy of the weights."""

    def update(self, weights, state, lr):
        master = state.setdefault("master", weights.to(torch.promote_types(weights.dtype, torch.float32), copy=True))
        weights.copy_(master.sub_(weights.grad, alpha=lr))


class MastersInAList(Plain):
    def __init__(self, parameters):
        super().__init__(parameters)
        self.copies = {each: each.detach().clone() for each in self.param_groups[0]["params"]}

    def update(self, weights, state, lr):
        weights.copy_(self.copies[weights].sub_(weights.grad, alpha=lr))


class ScheduleFree(Plain):
    """Pulls the weights towards a second sequence, and evaluates at another point."""

    is_training = True

    def update(self, weights, state, lr):
        assert self.is_training
        weights.lerp_(state.setdefault("z", weights.clone()).sub_(weights.grad, alpha=lr), 0.25)

    def train(self):
        self._switch(True, 0.5)

    def eval(self):
        self._switch(False, -1.0)

    def _switch(self, is_training, share):
        for each, state in self.state.items() if is_training != self.is_training else ():
            each.data.lerp_(state["z"], share) if state else None
        self.is_training = is_training


class SomeMasters(Masters):
    def update(self, weights, state, lr):
        (Masters if weights.dim() == 1 else Plain).update(self, weights, state, lr)


class Lookahead(Plain):
    def update(self, weights, state, lr):
        slow, state["k"] = state.setdefault("slow", weights.clone()), state.get("k", 0) + 1
        super().update(weights, state, lr)
        if state["k"] % 26 == 0:
            weights.copy_(slow.lerp_(weights, 0.5))


class Noisy(Plain):
    def update(self, weights, state, lr):
        super().update(weights, state, lr * (np.random.random() + random.random() + torch.rand(()).item()))


class RemembersItsStart(Plain):
    """Has a copy, like Prodigy, but continues from the current weights."""

    def update(self, weights, state, lr):
        state["distance"] = (state.setdefault("start", weights.clone()) - weights).norm()
        super().update(weights, state, lr)


class OnTheSphere(Plain):
    def update(self, weights, state, lr):
        super().update(weights, state, lr)
        weights.div_(weights.norm())


class Broadcasting(Plain):
    """Shares the work between the ranks, like a distributed Muon."""

    def update(self, weights, state, lr):
        super().update(weights, state, lr)
        dist.broadcast(weights.data, 0)


class Sharpness(Plain):
    """Steps along the gradient at a point uphill."""

    @torch.no_grad()
    def step(self, closure):
        trained = [each for group in self.param_groups for each in group["params"] if each.grad is not None]
        starts = [each.clone() for each in trained]
        for each in trained:
            each.add_(each.grad, alpha=0.1)
        self.zero_grad()
        with torch.enable_grad():
            closure()
        for each, start in zip(trained, starts, strict=True):
            each.copy_(start)
        super().step()

    def first_step(self):
        raise NotImplementedError


def without_twin(optimizer):
    """Give an optimizer a part that cannot be copied safely, so that it cannot be tried beforehand."""
    optimizer.helper = object()
    return optimizer
