"""`DistributedOptimizer`: any method behind `optimizer.step()`. docs/own-loop.md is its manual."""

import os
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence, Sized
from contextlib import contextmanager
from multiprocessing.reduction import ForkingPickler
from operator import getitem
from typing import TYPE_CHECKING, Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from distsgd.algorithms.compression.encoding import Compression
from distsgd.algorithms.worker import Algorithm
from distsgd.core import torch_names
from distsgd.errors import LoopError
from distsgd.own_loop.data.sampler import SharedSampler
from distsgd.own_loop.elastic.handover import Stateful
from distsgd.own_loop.mean_model.averaging import Copy
from distsgd.own_loop.method import AnyGraph, Option
from distsgd.own_loop.ranks.layout import Processes
from distsgd.own_loop.script import passing_on
from distsgd.own_loop.script.flat_model import NEW_OPTIMIZER
from distsgd.own_loop.steps import Scaling
from distsgd.own_loop.storage import checkpoints
from distsgd.participant.building import Arguments, build
from distsgd.participant.participant import Participant


class DistributedOptimizer(Optimizer):
    """Trains one model on several workers with any method, inside your own training loop.

    >>> optimizer = DistributedOptimizer(torch.optim.AdamW(model.parameters()), model, "diloco", period=100)

    All processes create it together, and start from the first worker's weights. Without a process group, it trains as
    one worker. Other attributes, such as `train()` and `eval()`, are those of the inner optimizer.

    Args:
        optimizer: takes each worker's local steps. Pass a list if several optimizers share the model, as with Muon.
        model: the model, already on its device. A DDP wrapper over all processes is switched off.
        method: a name from conf/algorithm, or an instance of your own class. "auto" measures the links and the first
            steps, and then chooses. It needs `total_steps`, the number of steps that each worker will take.
        topology: who talks to whom: "ring", or {"name": "ring", "directed": True}. None is the method's default.
            It may also be a matrix, a NetworkX graph, a list of them, or the path of a graph's file.
        compression: "int8", or {"name": "top_k", "kept": 0.01}. None is the method's default.
        worker: the processes that act as one worker: "node", a process group or a device mesh. None is this process.
        steps_per_epoch: only for methods and topologies that change at a given epoch.
        seed: for the method's random choices. It must be the same on all processes.
        timeout_s: the longest wait for another process.
        elastic: go on when workers fail. They meet at "tcp://HOST:PORT", in a bucket such as "s3://NAME/run", or in a
            shared folder; True is ./elastic-team. Loop over `steps()`. `distsgd join` sets this, and the next two.
        rank: with `elastic`, this worker's number. By default it comes from the process group, RANK or a SLURM array.
        workers: with `elastic`, the number of all workers. Pass it together with `rank`.
        detection_s: with `elastic`, a worker is left out after so long a silence. None is 10.
        full_handover: with `elastic`, this worker returns with another's optimizer state too, while all wait.
            By default it keeps its own, if the method allows that, and gets only what it lacks.
        offload: keep the method's own state in pinned host memory instead of the GPU's, such as DiLoCo's momentum.
        settings: the method's settings, such as `period`. With `by_speed=True`, slower workers take fewer `steps()`.

    Attributes:
        rank: This worker's number.
        workers: The number of all workers. Under `distsgd join`, machines that are added later are not counted.
        optimizers: The list of inner optimizers.
        defaults: The first inner optimizer's defaults, as in torch.
    """

    def __init__(
        self,
        optimizer: Optimizer | Sequence[Optimizer],
        model: nn.Module,
        method: str | Algorithm = "allreduce",
        *,
        topology: AnyGraph = None,
        compression: Option | Compression | None = None,
        worker: Processes = None,
        steps_per_epoch: int | None = None,
        seed: int = 0,
        timeout_s: float = 1800,
        elastic: bool | str | os.PathLike[str] = False,
        rank: int | None = None,
        workers: int | None = None,
        detection_s: float | None = None,
        full_handover: bool = False,
        offload: bool = False,
        **settings: Any,
    ) -> None:
        self.optimizers = [*optimizer] if isinstance(optimizer, Sequence) else [optimizer]
        given = Arguments(
            method=method,
            settings=settings,
            topology=topology,
            compression=compression,
            worker=worker,
            steps_per_epoch=steps_per_epoch,
            seed=seed,
            timeout_s=timeout_s,
            elastic=elastic,
            rank=rank,
            workers=workers,
            detection_s=detection_s,
            full_handover=full_handover,
            offload=offload,
        )
        Optimizer.__setstate__(self, {"defaults": {}})  # sets up torch's hooks; the constructor would copy the groups
        torch_names.check("the optimizer's state_dict", optimizer=self)
        participant = build(self, self.optimizers, model, given)
        self.defaults = self.optimizers[0].defaults
        self.defaults.setdefault("differentiable", False)  # as torch does, whose hooks read it
        self.rank = participant.rank
        self.workers = participant.workers
        self._uncompiled_step = torch.compiler.disable(DistributedOptimizer._step)
        self._participant = participant  # last: from now on, new attributes go to the inner optimizers

    @property
    def param_groups(self) -> list[dict[str, Any]]:
        groups = [optimizer.param_groups for optimizer in self.optimizers]
        return groups[0] if len(groups) == 1 else [group for each in groups for group in each]

    @param_groups.setter
    def param_groups(self, groups: Sequence[dict[str, Any]]) -> None:
        if len(groups) != len(self.param_groups):
            raise LoopError(f"a running method cannot take other parameter groups; {NEW_OPTIMIZER}")
        given = iter([*groups])
        for optimizer in self.optimizers:
            optimizer.param_groups[:] = [next(given) for _ in optimizer.param_groups]

    @property
    def state(self) -> Any:
        return self.optimizers[0].state if len(self.optimizers) == 1 else passing_on.JoinedState(self.optimizers)

    @state.setter
    def state(self, state: Mapping[Tensor, Any]) -> None:
        given = dict(state)
        self.state.clear()
        self.state.update(given)

    @property
    def choice(self) -> dict[str, Any] | None:
        """What "auto" has chosen, as arguments of this class. It is None before that, and with other methods."""
        return self._participant.choice

    if not TYPE_CHECKING:  # type checkers would accept any name

        def __getattr__(self, name: str) -> Any:
            found = passing_on.attribute(vars(self).get("optimizers", ()), name)
            if name not in ("train", "eval") or not self._participant.shows_average:
                return found

            def switch(*arguments: Any) -> None:  # it changes the weights, and that must outlast `averaged()`
                found(*arguments)
                self._participant.keep_edit()

            return switch

        def __setattr__(self, name: str, value: Any) -> None:
            is_ours = "_participant" not in vars(self) or name in vars(self) or hasattr(type(self), name)
            owners = [] if is_ours else passing_on.owners(self.optimizers, name)
            for owner in owners:
                setattr(owner, name, value)
            if not owners:
                super().__setattr__(name, value)

    @property
    def _step_supports_amp_scaling(self) -> bool:
        """Makes GradScaler call `step` even after an overflow. Otherwise one worker would miss a step.

        Lightning must not see this flag, or it refuses to unscale and clip the gradients.
        """
        return "lightning" not in sys._getframe(1).f_globals.get("__name__", "")

    def steps(self, total: int, *shared: Stateful) -> Iterator[int]:
        """Count up to `total` steps like `range`, from wherever the training is. Call `step()` once for each.

        >>> for step in optimizer.steps(1000, scheduler):

        With `elastic`, a worker joins the others here, and the count jumps to their step. It also gets the state of
        their `shared` objects, such as a scheduler and a GradScaler. With `by_speed`, a slow worker's count has gaps,
        in which its schedulers are stepped for it.
        """
        self._participant.draw_alike(False)  # at once, because a loader's workers are seeded before the first step
        return self._steps(total, shared)

    def _steps(self, total: int, shared: Sequence[Stateful]) -> Iterator[int]:
        """The running loop keeps this optimizer alive."""
        yield from self._participant.steps(total, shared)

    def sampler(
        self, data: Sized | int, batch_size: int, *, batches_per_step: int = 1, shuffle: bool = True
    ) -> SharedSampler:
        """Return a `batch_sampler` that shares the data out among the workers that are present. It never ends.

        >>> loader = DataLoader(dataset, batch_sampler=optimizer.sampler(dataset, 32))
        >>> for step, batch in zip(optimizer.steps(1000), loader):

        `batch_size` is that of this process. Checkpoints and returning workers get their place in the data.
        """
        return self._participant.sampler(data, batch_size, batches_per_step, shuffle)

    def step(self, closure: Callable[[], Any] | None = None, *, loss: Tensor | float | None = None) -> Any:
        """Take one step of the method with the model's gradients. Only LSGD needs the `loss`, to choose its leader."""
        step = self._uncompiled_step if torch.compiler.is_compiling() else DistributedOptimizer._step
        return step(self, closure, loss)

    def _step(self, closure: Callable[[], Any] | None, loss: Tensor | float | None) -> Any:
        given = vars(self)
        scaling = Scaling(given.get("grad_scale"), given["found_inf"]) if "found_inf" in given else None
        return self._participant.step(closure, loss, scaling)

    def skip(self, clip: Callable[[], Any] | None = None) -> None:
        """Drop this worker's batch. Call this instead of `step()`, so that the workers stay in step.

        If the method averages every gradient, a rank that has run no backward pass still takes the step of the others.
        It then needs the function with which your loop would `clip` their gradient.
        """
        self._participant.skip(clip)

    def zero_grad(self, set_to_none: bool = True) -> None:
        for optimizer in self.optimizers:
            optimizer.zero_grad(set_to_none)

    @contextmanager
    def no_sync(self) -> Iterator[None]:
        """Accumulate gradients without averaging them, like DDP's `no_sync`. Run the last backward pass outside."""
        with self._participant.accumulating():
            yield

    @contextmanager
    def averaged(self, *copies: Copy) -> Iterator[None]:
        """Make the model the average of all workers' models, to evaluate or save it. All processes must enter.

        `copies` of the model are averaged too, such as a moving average. Each is a module or a list of tensors.
        """
        with self._participant.averaged(*copies):
            yield

    def finish(self, *copies: Copy) -> None:
        """End the training: complete the method's last round, and leave the average in every worker's model.

        `copies` of the model get their average too, as in `averaged()`.
        """
        self._participant.finish(*copies)

    def stats(self) -> dict[str, float]:
        """Return this process's totals, without evaluation and checkpoints.

        `bytes_sent` went to other workers, and AllReduce would have sent `allreduce_bytes` in the same `steps`.
        `wait_s` is the time spent waiting for messages. With `elastic`, the whole training's `present_share`,
        `steps_lost` and `time_lost_s` are added. With `by_speed`, this worker has computed `steps_taken` of the steps.
        Once "auto" has chosen, it adds `expected_step_s`, `measuring_s`, and the range of the speed-up over one
        machine from `least_speedup` to `most_speedup`. Later it may add the measured `machines_worth`.
        """
        return self._participant.stats()

    def state_dict(self, *, all_ranks: bool = False) -> dict[str, Any]:
        """Return this process's state, including its weights and the method's memory.

        With `all_ranks`, all processes must call this, and rank 0 gets the states of all of them.
        With `elastic` that changes nothing, because one worker's state stands for all.
        """

        def edit(state: dict[str, Any]) -> dict[str, Any]:
            for after in self._optimizer_state_dict_post_hooks.values():
                state = after(self, state) or state
            return state

        for before in self._optimizer_state_dict_pre_hooks.values():
            before(self)
        return self._participant.state(all_ranks, edit)

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        """Resume from a state, which also sets the model's weights. All processes must call this.

        With `elastic`, any worker may call it before `steps()`. The state is only used if no living worker has one.
        """
        state_dict = dict(state_dict)
        for before in self._optimizer_load_state_dict_pre_hooks.values():
            state_dict = before(self, state_dict) or state_dict
        self._participant.restore(state_dict)
        for after in self._optimizer_load_state_dict_post_hooks.values():
            after(self)

    def save(self, folder: checkpoints.Folder, *objects: checkpoints.Saveable, frozen: bool = True) -> None:
        """Save the workers' average as `folder/model.pt`, and each rank's state. All processes must call this.

        `objects` are saved too: a scheduler, a GradScaler, a `torch.Generator`, or anything with a `state_dict`.
        `frozen=False` saves only a checksum of frozen weights, so your script must load them before `load()`.
        """
        self._participant.save(folder, objects, frozen)

    def load(self, folder: checkpoints.Folder, *objects: checkpoints.Saveable) -> bool:
        """Resume from what `save` has written, or return False if there is nothing. All processes must call this."""
        return self._participant.load(folder, objects)

    def add_param_group(self, param_group: dict[str, Any]) -> None:
        raise LoopError(f"a running method cannot take more parameters; {NEW_OPTIMIZER}")

    def __getstate__(self) -> dict[str, Any]:
        raise LoopError("DistributedOptimizer cannot be copied or pickled; save its state_dict() instead")

    def __repr__(self) -> str:
        return f"DistributedOptimizer({self._participant})"


def participant_of(optimizer: DistributedOptimizer) -> Participant:
    """An adapter drives the participant, and gives the optimizer to its framework."""
    return optimizer._participant


# A loader's spawned worker may get the whole trainer with its collate_fn. It takes no steps.
ForkingPickler.register(DistributedOptimizer, lambda optimizer: (getitem, (optimizer.optimizers, 0)))
