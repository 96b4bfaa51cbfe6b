"""`DistributedOptimizer`: any method behind `optimizer.step()`. docs/own-loop.md is its manual."""

import os
import sys
import warnings
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence, Sized
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from distsgd.algorithms.compression.encoding import Compression
from distsgd.algorithms.topology import Topology
from distsgd.algorithms.worker import Algorithm
from distsgd.core import torch_names
from distsgd.core.accounting import all_reduce_bytes
from distsgd.core.conf.checks import check_offload
from distsgd.core.joined import joined
from distsgd.core.survival import may_grow
from distsgd.errors import LoopError, require
from distsgd.own_loop import checkpoints, checks, passing_on, saving, wrappers
from distsgd.own_loop.auto.chooser import Auto, Chooser
from distsgd.own_loop.auto.report import other_arguments
from distsgd.own_loop.averaging import Copy, Weights, average_copies
from distsgd.own_loop.by_speed.pacing import NoPacing, Pacing
from distsgd.own_loop.elastic import checks as elastic_checks
from distsgd.own_loop.elastic.handover import Stateful
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.elastic.place import Place
from distsgd.own_loop.finishing import finish_together
from distsgd.own_loop.flat_model import NEW_OPTIMIZER, FlatModel, is_sharded, reshard
from distsgd.own_loop.inner import Inner
from distsgd.own_loop.joined.arguments import with_flags
from distsgd.own_loop.joined.loop import Calls, JoinedLoop
from distsgd.own_loop.layout import Layout, Processes, Solo
from distsgd.own_loop.method import AUTO, Option, make_method
from distsgd.own_loop.probe import holds_a_copy
from distsgd.own_loop.sampler import SharedSampler
from distsgd.own_loop.short_runs import warn_if_too_short
from distsgd.own_loop.showing import averaged_copies, averaged_model
from distsgd.own_loop.stepper import STEPPERS, Boundary, Stepper
from distsgd.own_loop.steps import Scaling, Steps, plain_arithmetic
from distsgd.own_loop.worker import LoopWorker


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
        topology: Option | Topology | None = None,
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
        checks.check_arguments(self.optimizers, model, steps_per_epoch, seed, timeout_s)
        auto = None
        if launcher := joined():
            flags: dict[str, Any] = {"topology": topology, "compression": compression, "offload": offload}
            flags |= {"detection_s": detection_s, "timeout_s": timeout_s}
            settings, topology, compression, offload, detection_s, timeout_s = with_flags(
                launcher, method, settings, **flags
            )
            worker = "node" if worker is None else worker
        if isinstance(method, str) and method == AUTO:
            auto = Auto.checked(settings, topology=topology, compression=compression, offload=offload)
            method, settings = "allreduce", {}
        reshard(model)
        ddps = wrappers.around([*model.parameters()])
        private = wrappers.ignored_by_ddp(model, *ddps)
        named = checks.trained_parameters(self.optimizers, model, private)
        first, *_ = parameters = [*named.values()]
        place = None
        if launcher or elastic not in (False, None):
            given = None if worker in (None, "gpu") and not launcher else _layout(worker, first, timeout_s)
            given = None if isinstance(given, Solo) else given
            if launcher:
                tried = make_method(method, settings, topology, compression, launcher.shares, steps_per_epoch)
                place = Place.of(launcher, may_grow(tried.algorithm), detection_s, timeout_s, given)
            else:
                place = Place(elastic, rank, workers, detection_s, timeout_s, given)
        require(isinstance(full_handover, bool), "full_handover", full_handover, "must be True or False")
        only_elastic = {
            "rank": rank,
            "workers": workers,
            "detection_s": detection_s,
            "full_handover": full_handover or None,
        }
        for key, value in only_elastic.items():
            require(place or value is None, key, value, "only works with elastic=True")
        layout = place or _layout(worker, first, timeout_s)
        self.rank, present = layout.worker, layout.first_workers
        self.workers = max(present, self.rank + 1)
        built = make_method(method, settings, topology, compression, layout.workers, steps_per_epoch, present)
        if place:
            elastic_checks.check_fit(built)
        require(isinstance(offload, bool), "offload", offload, "must be True or False")
        if offload:
            check_offload(built.algorithm, built.name)
        checks.check_fit(built, self.optimizers, named, layout)
        same: dict[str, object] = {"method": str(auto or built.description)}
        same["dtype"] = ", ".join(sorted({str(each.dtype) for each in parameters}))
        same |= {"model": checks.describe(parameters), "memory_format": checks.memory_format(parameters), "seed": seed}
        same["steps_per_epoch"] = steps_per_epoch if built.synchronous else None
        checks.check_agreement(layout, **same)
        behaviours = checks.checked_behaviours(built, self.optimizers, layout, first.device)
        has_copy = any(b.undoes_moves and holds_a_copy(o) for o, b in zip(self.optimizers, behaviours, strict=True))
        for earlier in [each for each in STEPPERS if not {*parameters}.isdisjoint(each.flat.parameters)]:
            earlier.close()

        self.defaults = self.optimizers[0].defaults
        Optimizer.__setstate__(self, {})  # sets up torch's hooks; the constructor would also copy the groups
        torch_names.check("the optimizer's state_dict", optimizer=self)
        self._uncompiled_step = torch.compiler.disable(DistributedOptimizer._step)
        self._hidden: list[Weights] = []  # this worker's weights during `averaged()`
        self._total: int | None = None  # of the last `steps()`, until `finish()` or a load
        self._loaded_step = 0
        self._frozen: dict[str, str] | None = None  # the checksums of the weights that save(frozen=False) leaves out
        with plain_arithmetic(first.device), ExitStack() as on_error:
            entries = (*model.named_parameters(), *model.named_buffers())
            flat = FlatModel(model, named, {name for name, each in entries if each in private})
            if layout.workers > 1:
                checks.warn_of_wide_messages(built, named, flat.dtype)
            stay_inside = None if built.shares_gradients else layout.row
            inner = Inner(self.optimizers, flat, built.steps_in_place, behaviours, stay_inside)
            self._membership: ElasticLoop | None = None
            if not place:
                is_stale = checks.copy_first_model(flat, layout) and any(layout.gather(has_copy))
                problem = "differs between ranks, and the optimizer has already copied each rank's weights"
                require(not is_stale, "model", ..., problem, "build the model with the same seed on all ranks")
            self._stepper = Stepper(built, LoopWorker(layout, inner, built, steps_per_epoch, seed, offload), ddps)
            on_error.callback(self._stepper.close)
            together = None if launcher else other_arguments(worker, elastic, rank, workers)
            self._chooser = self._stepper.chooser = Chooser(self._stepper, auto, together) if auto else None
            if place:
                same |= elastic_checks.not_handed_over(flat, self.optimizers) | {"workers": place.workers}
                same["worker"] = f"{place.local.size} {'shards' if place.local.is_sharded else 'processes'}"
                self._membership = ElasticLoop(self._stepper, place, same, full_handover)
            self._joined = None
            if launcher and self._membership:
                self._joined = JoinedLoop(self._membership, launcher, _calls_of(weakref.proxy(self)))
            self._steps = Steps(self._stepper, is_audited=place is None)
            self._pacing = Pacing(self._steps, loop) if (loop := self._stepper.worker.loop) else NoPacing()
            self._stepper.prepare(Boundary())
            if self._chooser and not place:
                self._chooser.advance()
            on_error.pop_all()
        weakref.finalize(self, _close, self._stepper)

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
        chosen = self._chooser.choice if self._chooser else None
        return None if chosen is None else {"method": chosen.method, **chosen.arguments}

    if not TYPE_CHECKING:  # type checkers would accept any name

        def __getattr__(self, name: str) -> Any:
            found = passing_on.attribute(vars(self).get("optimizers", ()), name)
            if name not in ("train", "eval") or not self._hidden or not self._stepper.method.shares_gradients:
                return found

            def switch(*arguments: Any) -> None:  # it changes the weights, and that must outlast `averaged()`
                found(*arguments)
                self._hidden[0].x.data.copy_(self._stepper.flat.read())

            return switch

        def __setattr__(self, name: str, value: Any) -> None:
            is_ours = "_pacing" not in vars(self) or name in vars(self) or hasattr(type(self), name)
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
        worker, membership = self._stepper.worker, self._membership
        require(isinstance(total, int), "total", total, "must be a whole number of steps")
        self._pacing.begin(self, total, shared)
        warn_if_too_short(self._stepper, total)
        self._total = None if self._stepper.is_closed else total
        if membership:
            elastic_checks.check_shared(shared, [self, *self.optimizers])
            membership.share(shared)
        if self._joined and not worker.is_over:
            self._joined.begin(total)
            self._total = total  # a load has reset it
        with membership.notices.holding(self._save_alone) if membership else nullcontext():
            while not (membership and worker.is_over):
                stepper = self._training("steps()")
                if membership:
                    membership.obey_signals(self._save_alone)
                    if self._joined and worker.step < total:
                        self._joined.obey()
                    with plain_arithmetic(stepper.flat.device), stepper.watch:
                        membership.between_steps(total)
                if (step := worker.step) >= total or worker.is_over:
                    return
                if self._joined:
                    self._joined.before_step()
                yield from self._pacing.offer(step)
                if worker.step == step:
                    raise LoopError("the loop over steps() did not call step(); call it once for each step")

    def sampler(
        self, data: Sized | int, batch_size: int, *, batches_per_step: int = 1, shuffle: bool = True
    ) -> SharedSampler:
        """Return a `batch_sampler` that shares the data out among the workers that are present. It never ends.

        >>> loader = DataLoader(dataset, batch_sampler=optimizer.sampler(dataset, 32))
        >>> for step, batch in zip(optimizer.steps(1000), loader):

        `batch_size` is that of this process. Checkpoints and returning workers get their place in the data.
        """
        stepper, seed = self._training("sampler()"), self._stepper.worker.seed if shuffle else None
        if self._membership and self._membership.has_begun and not stepper.shares.is_used:
            raise LoopError("sampler() was called after this worker has joined the others; call it before steps()")
        sampler = SharedSampler(stepper.shares, stepper.worker.mesh, data, batch_size, batches_per_step, seed)
        if self._membership and not (self._membership.has_begun or self._membership.has_own_data):
            self._membership.settings["data"] = f"{sampler}"
        if self._joined:
            self._joined.note_data(sampler, data)
        return sampler

    def _save_alone(self, *arguments: Any) -> bool:
        assert self._membership is not None
        if self._joined:
            return self._joined.save_to_leave()
        with self._membership.alone():
            checkpoints.save(self, *arguments)
        return True

    def step(self, closure: Callable[[], Any] | None = None, *, loss: Tensor | float | None = None) -> Any:
        """Take one step of the method with the model's gradients. Only LSGD needs the `loss`, to choose its leader."""
        step = self._uncompiled_step if torch.compiler.is_compiling() else DistributedOptimizer._step
        return step(self, closure, loss)

    def _step(self, closure: Callable[[], Any] | None, loss: Tensor | float | None) -> Any:
        self._training("step()")
        self._pacing.check_step()
        given = vars(self)
        scaling = Scaling(given.get("grad_scale"), given["found_inf"]) if "found_inf" in given else None
        if self._membership:
            elastic_checks.check_step(self._membership, has_scaler=scaling is not None)
        return self._steps.step(closure, loss, scaling)

    def skip(self, clip: Callable[[], Any] | None = None) -> None:
        """Drop this worker's batch. Call this instead of `step()`, so that the workers stay in step.

        If the method averages every gradient, a rank that has run no backward pass still takes the step of the others.
        It then needs the function with which your loop would `clip` their gradient.
        """
        self._training("skip()")
        self._pacing.check_step()
        if self._membership:
            elastic_checks.check_step(self._membership, has_scaler=False)
        self._steps.skip(clip)

    def zero_grad(self, set_to_none: bool = True) -> None:
        for optimizer in self.optimizers:
            optimizer.zero_grad(set_to_none)

    @contextmanager
    def no_sync(self) -> Iterator[None]:
        """Accumulate gradients without averaging them, like DDP's `no_sync`. Run the last backward pass outside."""
        reduction = self._stepper.reduction
        before, reduction.accumulates = reduction.accumulates, True
        try:
            yield
        finally:
            reduction.accumulates = before

    @contextmanager
    def averaged(self, *copies: Copy) -> Iterator[None]:
        """Make the model the average of all workers' models, to evaluate or save it. All processes must enter.

        `copies` of the model are averaged too, such as a moving average. Each is a module or a list of tensors.
        """
        with self._pacing.meeting("averaged()"), self._averaged(*copies, only_reads=False):
            yield

    @contextmanager
    def _averaged(self, *copies: Copy, only_reads: bool) -> Iterator[None]:
        is_average = self._stepper.worker.is_over or self._hidden
        model = nullcontext() if is_average else averaged_model(self._training("averaged()"), self._hidden, only_reads)
        meeting = self._membership.meeting(may_be_alone=only_reads) if self._membership and not is_average else None
        with meeting or nullcontext(), model, averaged_copies(self._stepper, copies):
            yield

    def finish(self, *copies: Copy) -> None:
        """End the training: complete the method's last block, and leave the average in every worker's model.

        `copies` of the model get their average too, as in `averaged()`.
        """
        self._total = None
        if self._stepper.worker.is_over:
            self._close_finished()
            return
        stepper = self._training("finish()")
        with self._pacing.meeting("finish()"):
            stepper.watch.meet("finish()")
        if self._membership:
            with self._membership.notices.postponing():
                with plain_arithmetic(stepper.flat.device), stepper.watch:
                    self._membership.announce_end()
                    average_copies(stepper, copies)
                    self._membership.finish()
                self._close_finished()
            return
        if stepper.worker.step == 0:
            warnings.warn(
                "finish() found no steps; call step() on DistributedOptimizer, not the inner one", stacklevel=2
            )
        finish_together(stepper, copies)

    def _close_finished(self) -> None:
        self._stepper.close()
        if self._joined:
            self._joined.finish()

    def stats(self) -> dict[str, float]:
        """Return this process's totals, without evaluation and checkpoints.

        `bytes_sent` went to other workers, and AllReduce would have sent `allreduce_bytes` in the same `steps`.
        `wait_s` is the time spent waiting for messages. With `elastic`, the whole training's `present_share`,
        `steps_lost` and `time_lost_s` are added. With `by_speed`, this worker has computed `steps_taken` of the steps.
        Once "auto" has chosen, it adds `expected_step_s`, `measuring_s`, and the range of the speed-up over one
        machine from `least_speedup` to `most_speedup`. Later it may add the measured `machines_worth`.
        """
        worker = self._stepper.worker
        workers = self._membership.workers if self._membership else worker.size
        worker.clock.now()  # counts the waits that a GPU has not reached yet
        return {
            "steps": worker.step,
            **({"steps_taken": worker.steps_taken} if worker.loop else {}),
            "bytes_sent": worker.breakdown.bytes_sent,
            "allreduce_bytes": worker.step * all_reduce_bytes(self._stepper.reduction.nbytes, workers),
            "wait_s": worker.breakdown.wait_s,
            **(self._chooser.stats() if self._chooser else {}),
        } | (worker.missed.summary(workers) if self._membership else {})

    def state_dict(self, *, all_ranks: bool = False) -> dict[str, Any]:
        """Return this process's state, including its weights and the method's memory.

        With `all_ranks`, all processes must call this, and rank 0 gets the states of all of them.
        With `elastic` that changes nothing, because one worker's state stands for all.
        """
        stepper = self._stepper
        if all_ranks:
            self._pacing.check_place("state_dict(all_ranks=True)")
            stepper.watch.meet("state_dict(all_ranks=True)")
        for before in self._optimizer_state_dict_pre_hooks.values():
            before(self)
        with plain_arithmetic(stepper.flat.device):
            saved = saving.save(stepper, self._hidden[0] if self._hidden else None)
        for after in self._optimizer_state_dict_post_hooks.values():
            saved = after(self, saved) or saved
        return saving.gather(stepper, saved) if all_ranks and not self._membership else saved

    def load_state_dict(self, state_dict: dict[str, Any]) -> None:
        """Resume from a state, which also sets the model's weights. All processes must call this.

        With `elastic`, any worker may call it before `steps()`. The state is only used if no living worker has one.
        """
        stepper = self._training("load_state_dict()")
        if self._membership and self._membership.has_begun:
            raise LoopError("load_state_dict() would override the state of the living workers; call it before steps()")
        self._pacing.check_place("load_state_dict()")
        stepper.watch.meet("load_state_dict()")
        state_dict = dict(state_dict)
        for before in self._optimizer_load_state_dict_pre_hooks.values():
            state_dict = before(self, state_dict) or state_dict
        with plain_arithmetic(stepper.flat.device):
            saving.load(stepper, state_dict, stands_for_all=self._membership is not None)
        self._total, self._loaded_step = None, stepper.worker.step
        for after in self._optimizer_load_state_dict_post_hooks.values():
            after(self)

    def save(self, folder: checkpoints.Folder, *objects: checkpoints.Saveable, frozen: bool = True) -> None:
        """Save the workers' average as `folder/model.pt`, and each rank's state. All processes must call this.

        `objects` are saved too: a scheduler, a GradScaler, a `torch.Generator`, or anything with a `state_dict`.
        `frozen=False` saves only a checksum of frozen weights, so your script must load them before `load()`.
        """
        with self._pacing.meeting("save()"):
            checkpoints.save(self, folder, objects, frozen)

    def load(self, folder: checkpoints.Folder, *objects: checkpoints.Saveable) -> bool:
        """Resume from what `save` has written, or return False if there is nothing. All processes must call this."""
        self._training("load()")
        self._pacing.check_place("load()")
        return checkpoints.load(self, folder, objects)

    def add_param_group(self, param_group: dict[str, Any]) -> None:
        raise LoopError(f"a running method cannot take more parameters; {NEW_OPTIMIZER}")

    def __getstate__(self) -> dict[str, Any]:
        raise LoopError("DistributedOptimizer cannot be copied or pickled; save its state_dict() instead")

    def __repr__(self) -> str:
        return f"DistributedOptimizer({self._stepper.method.description}, workers={self.workers})"

    def _training(self, call: str) -> Stepper:
        if self._stepper.is_closed:
            raise LoopError(
                f"{call} was called on a finished or replaced optimizer; use a new DistributedOptimizer. "
                "Optimizers that share parameters go into the same one, as a list"
            )
        if self._hidden:
            raise LoopError(f"{call} was called inside averaged(); call it after the with block")
        return self._stepper


def _layout(worker: Processes, first: Tensor, timeout_s: float) -> Layout:
    if not torch.distributed.is_initialized():
        return Solo(worker, timeout_s)
    torch_names.check("a process group", "DistributedOptimizer in a process group")
    with plain_arithmetic(first.device):
        return Layout(worker, is_sharded(first), first.device, timeout_s)


def _calls_of(optimizer: DistributedOptimizer) -> Calls:
    save, load = partial(checkpoints.save, optimizer), partial(checkpoints.load, optimizer)
    return Calls(save, load, partial(DistributedOptimizer._averaged, optimizer, only_reads=True))


def _close(stepper: Stepper) -> None:
    stepper.close(drain=not hasattr(sys, "last_value"))  # a script that has crashed must not wait for the others
