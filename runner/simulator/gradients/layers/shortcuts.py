"""Rewrites a list of steps so that it gives the same results with less work."""

from collections import Counter
from functools import partial

import torch
from torch import Tensor
from torch.nn import functional as F  # noqa: N812  torch's usual name

from distsgd.runner.simulator.gradients.layers import layers
from distsgd.runner.simulator.gradients.layers.layers import LAYERS
from distsgd.runner.simulator.gradients.layers.passes import Step

SUMS = [LAYERS[each] for each in (torch.add, Tensor.add, Tensor.add_)]
FORGET_OUTPUT = [layers.add, *(LAYERS[each] for each in (F.linear, F.conv2d, F.batch_norm, F.group_norm, F.max_pool2d))]
"""The backward passes of these layers do not read their output, so the next step may overwrite it."""


def shortened(steps: list[Step]) -> list[Step]:
    """Put max-pooling before a ReLU, which then has fewer entries, and let ReLUs and sums work in place."""
    steps = [*steps]
    readers = Counter(each for step in steps for each in step.inputs)
    for at in range(1, len(steps)):
        first, second = steps[at - 1], steps[at]
        is_only_reader = second.inputs == [at] and readers[at] == 1
        if is_only_reader and first.layer is layers.relu and second.layer is LAYERS[F.max_pool2d]:
            steps[at - 1] = second._replace(inputs=first.inputs)
            steps[at] = first._replace(inputs=second.inputs, shape=second.shape)
    for at, step in enumerate(steps):
        sources = [steps[each - 1] for each in step.inputs if each]
        if not sources or 0 in step.inputs or readers[step.inputs[0]] > 1 or sources[0].layer not in FORGET_OUTPUT:
            continue
        if step.layer is layers.relu:
            steps[at] = step._replace(layer=partial(layers.relu, in_place=True))
        elif step.layer in SUMS and not step.kwargs and [each.shape for each in sources] == [step.shape] * 2:
            steps[at] = step._replace(layer=layers.add)
    return steps


def can_share_input(steps: list[Step]) -> bool:
    """Return whether only one product or convolution reads the input, which can then be (1, B, ...) for k models."""
    first = next(at for at, step in enumerate(steps) if step.layer is not layers.reshape)
    is_read_later = any(min(step.inputs) <= first for step in steps[first + 1 :])
    return steps[first].layer in (layers.linear, layers.conv2d) and not is_read_later
