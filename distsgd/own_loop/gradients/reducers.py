"""The ways to average the gradients of one backward pass. `reduction.py` chooses among them."""

from collections.abc import Sequence
from typing import Any, cast

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.autograd.graph import get_gradient_edge
from torch.nn.parallel import DistributedDataParallel
from torch.utils.weak import WeakIdKeyDictionary

from distsgd.algorithms.compression.pieces import cut
from distsgd.algorithms.compression.scattered import Scattered
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.core.real.exchange import wait_for
from distsgd.core.real.means import piece_of
from distsgd.core.real.worker import OWN_BUFFERS
from distsgd.core.torch_shortcuts import running_node
from distsgd.errors import LoopError
from distsgd.own_loop.gradients.idle_buckets import IdleBuckets
from distsgd.own_loop.gradients.wrappers import Parameters
from distsgd.own_loop.script.flat_model import NEW_OPTIMIZER, local
from distsgd.own_loop.worker import LoopWorker


class Reducer:
    """Averages the gradients of one backward pass."""

    def begin(self) -> None:
        """Prepare for the first gradient."""

    def add(self, parameter: Tensor) -> None:
        """Note that this parameter's gradient is complete."""

    def end(self, missing: Sequence[Tensor]) -> None:
        """Leave the means in all parameters. The `missing` ones were not added."""


class Buckets(Reducer):
    """Averages whole parameters with torch's own DDP, so the sums round exactly as in `run-experiment`."""

    def __init__(self, parameters: Sequence[Tensor], group: dist.ProcessGroup) -> None:
        # DDP waits when it gets the last gradient. An empty parameter comes last, so that the wait happens in `end`.
        self.last = nn.Parameter(parameters[0].new_empty(0))
        self.is_new = True
        self._first_means: WeakIdKeyDictionary | None = None  # the gradients in DDP's first buckets
        held = Parameters([self.last, *parameters])
        self.ddp = DistributedDataParallel(
            held, process_group=group, gradient_as_bucket_view=True, init_sync=False, **OWN_BUFFERS
        )
        self._idle = IdleBuckets(self.ddp, is_new=True)  # leaves room for loading a checkpoint
        self._hooked = {  # the node that holds DDP's hook, and what DDP knows of the parameter
            each: (get_gradient_edge(each).node, index, each.dtype, each.device)
            for index, each in enumerate(parameters, start=1)
        }

    def begin(self) -> None:
        """Do only what we need of DDP's forward pass. All of it takes 300 us."""
        self._idle.restore()
        if self._first_means is not None:
            self._rearrange(self._first_means)
        self.ddp.reducer.prepare_for_forward()
        self.ddp.reducer.prepare_for_backward([])

    def add(self, parameter: Tensor) -> None:
        """Call DDP's hook if the parameter has lost it, as it does in `model.cpu()` and back.

        A new DDP would not do, because the other ranks may have kept theirs.
        """
        node, index, dtype, device = self._hooked[parameter]
        if running_node() is not node:
            if (parameter.dtype, parameter.device) != (dtype, device):
                raise LoopError(
                    f"the model was converted from {dtype} on {device} to {parameter.dtype} on {parameter.device}; "
                    f"convert it back before the next backward pass, or {NEW_OPTIMIZER}"
                )
            self.ddp.reducer._autograd_hook(index)  # type: ignore[attr-defined]

    def end(self, missing: Sequence[Tensor]) -> None:
        for parameter in (*missing, self.last):
            parameter.backward(torch.zeros_like(parameter))
        if self.is_new:
            self.is_new = False
            self._first_means = WeakIdKeyDictionary((each.grad, None) for each in self._hooked)

    def _rearrange(self, in_buckets: WeakIdKeyDictionary) -> None:
        """Let DDP rearrange its buckets, as it does once. By now `zero_grad` has usually freed the old ones.

        It must not see the gradients of the running pass. It would move them, and then round them differently.
        """
        fresh = {each: each.grad for each in self._hooked if each.grad is not None and each.grad not in in_buckets}
        for parameter in (*fresh, self.last):  # even the empty gradient holds on to the old bucket
            parameter.grad = None
        with self.ddp.no_sync(), torch.enable_grad():
            self.ddp()
        for parameter, gradient in fresh.items():
            parameter.grad = gradient
        self._first_means = None


class ThroughHost(Reducer):
    """Averages gradients after the backward pass, if gloo cannot reduce some device, such as Apple's GPUs."""

    def __init__(self, parameters: Sequence[Tensor], group: dist.ProcessGroup) -> None:
        self.parameters, self.group = parameters, group

    def end(self, missing: Sequence[Tensor]) -> None:
        for parameter in self.parameters:
            if parameter.grad is None:
                parameter.grad = torch.zeros_like(parameter)
        gradients = Scattered([each.grad for each in self.parameters if each.grad is not None])
        for piece in cut(slice(0, len(gradients)), piece_of(len(gradients))):
            share = gradients[piece].cpu().div_(self.group.size())
            dist.all_reduce(share, group=self.group)
            gradients[piece] = share.to(gradients.device)


class Shards(Reducer):
    """Averages each shard with its counterparts in the other workers, as soon as FSDP2 has reduced it."""

    def __init__(self, group: dist.ProcessGroup) -> None:
        self.group = group
        self.works: list[Any] = []

    def begin(self) -> None:
        self.works = []

    def add(self, parameter: Tensor) -> None:
        if parameter.grad is not None:
            share = local(parameter.grad).div_(self.group.size())
            self.works.append(dist.all_reduce(share, group=self.group, async_op=True))

    def end(self, missing: Sequence[Tensor]) -> None:
        for parameter in missing:
            self.add(parameter)
        wait_for(self.works)
        self.works = []


class Compressed(Reducer):
    """Takes the method's compressed mean when the backward pass ends, so that the script clips the mean."""

    def __init__(self, parameters: Sequence[Tensor], transport: ElasticTransport) -> None:
        self.parameters = parameters
        self.transport = transport

    @torch.no_grad()
    def end(self, missing: Sequence[Tensor]) -> None:
        transport = self.transport
        worker = cast("LoopWorker", transport.worker)
        scale = transport.loss_scale()
        whole = worker.inner.flat.scattered_gradient()
        for each in whole.tensors:
            if not transport.local.is_sharded:
                transport.local.average(each)
            each.div_(scale)
        weights = map(local, self.parameters)
        transport.guard.check_gradient("whole", whole.tensors, worker.step + 1, worker.everyone.ranks, weights)
        worker.average_compressed(whole)
        for each in whole.tensors:
            each.mul_(scale)
