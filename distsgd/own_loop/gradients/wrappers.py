"""Keeps a script's DistributedDataParallel wrapper from averaging gradients between workers.

Hugging Face and Lightning wrap the model by themselves, before or after the optimizer is created. Left alone, that
wrapper would send every gradient, and no method could save any traffic. `Reduction` takes over what else it did.
"""

import gc
import sys
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.nn.modules.module import register_module_module_registration_hook
from torch.nn.parallel import DistributedDataParallel

from distsgd.core import torch_names
from distsgd.errors import ConfigError, require
from distsgd.own_loop.gradients import uneven
from distsgd.own_loop.gradients.guarded_reducer import GuardedReducer

REPLACED = {"_pre_forward": "before", "_post_forward": "after", "join_hook": "join_hook"}
"""The wrapper's methods, and those of `Gate` that replace them. Hooks would miss `forward(x)` and `replicate`."""
LIVING: weakref.WeakSet[Wrappers] = weakref.WeakSet()


def around(parameters: Sequence[Tensor]) -> list[DistributedDataParallel]:
    """Return the script's wrappers that hold any of these parameters. A module does not know what wraps it."""
    wrappers = [each for each in gc.get_objects() if issubclass(type(each), DistributedDataParallel)]
    return [each for each in wrappers if _holds(getattr(each, "module", None), parameters)]


def _holds(module: nn.Module | None, parameters: Sequence[Tensor]) -> bool:
    if module is None or isinstance(module, Parameters):
        return False
    return not {*parameters}.isdisjoint(module.parameters())


def ignored_by_ddp(*roots: nn.Module) -> set[Tensor]:
    """Return the parameters and buffers that DDP or `replicate` was told to leave alone."""
    found: set[Tensor] = set()
    for module in (each for root in roots for each in root.modules()):
        if names := getattr(module, "_ddp_params_and_buffers_to_ignore", None):
            found |= {each for name, each in (*module.named_parameters(), *module.named_buffers()) if name in names}
        if state := _replicate_state(module):
            if state.has_initialized:
                found |= {*module.parameters()} - {*state._param_list}
            else:
                _, ignored = state._init_args
                found.update(each for part in ignored for each in part.parameters())
    return found


def _replicate_state(module: nn.Module) -> Any:
    composable = sys.modules.get("torch.distributed._composable")
    applied = getattr(composable, "_get_registry", lambda _: ["replicate"])  # `state` would leave a mark on any module
    state = composable.replicate.state(module) if composable and "replicate" in (applied(module) or ()) else None
    if state is not None:
        torch_names.check("replicate()", state=state)
    return state


class Gate:
    """Switches one wrapper on and off. All optimizers around its parameters share it."""

    def __init__(self, wrapper: DistributedDataParallel) -> None:
        self._wrapper = weakref.ref(wrapper)
        self.ranks = sorted(dist.get_process_group_ranks(wrapper.process_group))
        self.users: list[Wrappers] = []
        self.accumulates = False  # the last training pass ran under the wrapper's `no_sync()`
        self.join: uneven.Shadow | None = None
        for theirs, ours in REPLACED.items():
            setattr(wrapper, theirs, getattr(self, ours))

    @classmethod
    def of(cls, wrapper: DistributedDataParallel) -> "Gate":
        return getattr(vars(wrapper).get("join_hook"), "__self__", None) or cls(wrapper)

    @property
    def wrapper(self) -> Any:
        return self._wrapper()

    @property
    def reducer(self) -> GuardedReducer | None:
        found = getattr(self.wrapper, "reducer", None)
        return found if isinstance(found, GuardedReducer) else None

    @property
    def can_open(self) -> bool:
        return self.reducer is None or not self.reducer.has_miscounted

    @property
    def is_open(self) -> bool:
        return bool(self.users) and all(user.lets_through for user in self.users)

    def guard_reducer(self, is_new: bool) -> None:
        self.wrapper.reducer = reducer = self.reducer or GuardedReducer(self.wrapper, is_new)
        reducer.may_average = self._may_average

    def _may_average(self) -> bool:
        self.accumulates = False  # the script wants a mean in the next backward pass, from DDP or from us
        return self.is_open

    @torch.compiler.disable  # type: ignore[untyped-decorator]
    def before(self, *inputs: Any, **keywords: Any) -> Any:
        wrapper, has_grad = self.wrapper, torch.is_grad_enabled()
        if has_grad:
            self.accumulates = not wrapper.require_backward_grad_sync
            has_counted = getattr(wrapper, "_has_rebuilt_buckets", False)
            if wrapper.static_graph and not (self.is_open or has_counted) and self.reducer:
                self.reducer.has_miscounted = True
        for user in self.users:
            user.before_forward(has_grad, wrapper.training, wrapper.require_backward_grad_sync)
        with self._switched():
            return type(wrapper)._pre_forward(wrapper, *inputs, **keywords)

    @torch.compiler.disable  # type: ignore[untyped-decorator]
    def after(self, output: Any) -> Any:
        with self._switched():
            return type(self.wrapper)._post_forward(self.wrapper, output)

    @contextmanager
    def _switched(self) -> Iterator[None]:
        """Unless the gate is open, the wrapper only moves and casts its inputs."""
        settings = vars(self.wrapper)
        off = {"require_backward_grad_sync": False, "require_forward_param_sync": False, "static_graph": False}
        off = {} if self.is_open else off | {"_join_config": uneven.not_joining()}
        kept = {name: settings[name] for name in off}
        settings.update(off)
        try:
            yield
        finally:
            settings.update(kept)

    def join_hook(self, **options: Any) -> Any:
        if self.is_open:
            return type(self.wrapper).join_hook(self.wrapper, **options)
        self.join = uneven.Shadow(self._wrapper, self.users, **options)
        return self.join

    def leave(self, user: "Wrappers") -> None:
        self.users.remove(user)
        for name in REPLACED if not self.users and self.wrapper is not None else ():
            delattr(self.wrapper, name)
        if not self.users and self.reducer:  # its buckets stay freed, so that finish() needs no room for them
            self.reducer.may_average = None

    def __getstate__(self) -> tuple[Any, list[int]]:
        """A copy of the wrapper, such as a moving average, stays switched off."""
        return self.wrapper, self.ranks

    def __setstate__(self, state: tuple[Any, list[int]]) -> None:
        self._wrapper, self.ranks = weakref.ref(state[0]), state[1]
        self.users, self.accumulates, self.join = [], False, None


class Wrappers:
    """Finds all present and future DDP wrappers around these parameters, and gives each a `Gate`.

    Its owners set the callbacks.
    """

    def __init__(
        self, parameters: Sequence[Tensor], row: Sequence[int], present: Sequence[DistributedDataParallel]
    ) -> None:
        self.parameters, self._row = parameters, sorted(row)
        self.on_change: Callable[[], None] = lambda: None
        self.before_forward: Callable[[bool, bool, bool], None] = lambda *_: None
        self.shadow: Callable[[uneven.Event, int], None] = lambda *_: None
        self.keeping_weights: Callable[[], AbstractContextManager[None]] = nullcontext
        self.lets_through = self._stays_inside = False
        self._gates: list[Gate] = []
        self._covered: dict[Tensor, str] = {}  # the parameters whose gradients the wrappers would average
        self._hook = register_module_module_registration_hook(self._notice)
        LIVING.add(self)
        try:
            for each in present:
                self._notice(each, "module", each.module)
        except ConfigError:
            self.close()
            raise

    @property
    def gates(self) -> list[Gate]:
        return [gate for gate in self._gates if gate.wrapper is not None]

    def _notice(self, wrapper: Any, name: str, module: nn.Module | None) -> None:
        if not isinstance(wrapper, DistributedDataParallel) or name != "module" or not _holds(module, self.parameters):
            return
        assert module is not None
        torch_names.check("a DDP wrapper", wrapper=wrapper)
        ranks = sorted(dist.get_process_group_ranks(wrapper.process_group))
        problem = f"DDP averages over the ranks {ranks}, but this worker has the ranks {self._row}"
        fits = ranks == self._row or len(ranks) == dist.get_world_size()
        require(fits, "worker", ..., problem, "pass DDP's process group as worker=")
        ignored, own = wrapper.parameters_to_ignore, {*self.parameters}
        for name in (name for name, each in module.named_parameters() if name in ignored and each in own):
            problem = f"DDP leaves {name} out of its averaging, but DistributedOptimizer averages it"
            remedy = "name it in model._ddp_params_and_buffers_to_ignore before you create DistributedOptimizer"
            raise ConfigError("model", ..., problem, remedy)
        if hasattr(wrapper, "reducer"):
            Gate.of(wrapper).guard_reducer(is_new=False)
        else:
            _during_broadcast(wrapper, self.keeping_weights())
        self._covered |= {each: name for name, each in module.named_parameters() if name not in ignored}
        self._gates.append(gate := Gate.of(wrapper))
        gate.users.append(self)
        self.choose(self._stays_inside)
        for user in gate.users:
            user.on_change()

    def choose(self, stays_inside: bool) -> None:
        """Switch the wrappers on only if they do all that this worker needs: average all its gradients inside it."""
        gates, before = self.gates, self.lets_through
        fit = all(gate.ranks == self._row and gate.can_open for gate in gates)
        fit &= {*self.parameters} <= {*self._covered}
        self._stays_inside, self.lets_through = stays_inside, stays_inside and fit
        for user in {user for gate in gates for user in gate.users} - {self} if self.lets_through != before else ():
            user.on_change()

    def strays(self) -> list[Tensor]:
        """Return the trainable parameters that the wrappers cover, and that no DistributedOptimizer trains."""
        taken = {each for wrappers in LIVING for each in wrappers.parameters} if self._covered else set()
        return [each for each in self._covered if each.requires_grad and each not in taken]

    def strays_outside(self, model: nn.Module) -> dict[str, Tensor]:
        """Return the `strays` that this model does not have, by their names in the wrapper."""
        inside = {*model.parameters()}
        return {self._covered[each]: each for each in self.strays() if each not in inside}

    @property
    def finds_unused(self) -> bool:
        """Whether the script counts on DDP to give no gradient to a parameter that no rank has used."""
        return any(gate.wrapper.find_unused_parameters or gate.wrapper.static_graph for gate in self.gates)

    def shared_buffers(self) -> list[tuple[nn.Module, str]]:
        """Return the buffers that the wrappers would broadcast, by owner and name. Each worker keeps its statistics."""
        return [
            (module, name.rpartition(".")[2])
            for wrapper in (gate.wrapper for gate in self.gates)
            if wrapper.broadcast_buffers
            for prefix, module in wrapper.module.named_modules()
            if not keeps_statistics(module)
            for name, _ in module.named_buffers(prefix, recurse=False)
            if name not in wrapper.parameters_to_ignore
        ]

    @property
    def join(self) -> uneven.Shadow | None:
        """The wrapper's `join()`, if the script uses it."""
        return next((gate.join for gate in self._gates if gate.join is not None and gate.join.is_enabled), None)

    def announce(self, event: uneven.Event) -> int | None:
        """Inside `join()`, tell the ranks without data what comes next. Return the last rank that still has data."""
        return None if (join := self.join) is None else join.announce(event)

    def close(self) -> None:
        self._hook.remove()
        LIVING.discard(self)
        while self._gates:
            self._gates.pop().leave(self)


def _during_broadcast(wrapper: Any, context: AbstractContextManager[None]) -> None:
    """Enter a context now, and leave it after the wrapper's constructor has broadcast the weights of rank 0."""
    stack, rest = ExitStack(), wrapper._ddp_init_helper
    stack.enter_context(context)

    def helper(*arguments: Any) -> None:
        vars(wrapper).pop("_ddp_init_helper", None)
        stack.close()
        rest(*arguments)
        Gate.of(wrapper).guard_reducer(is_new=True)

    wrapper._ddp_init_helper = helper


def keeps_statistics(module: nn.Module) -> bool:
    """Return whether a module's buffers are running statistics that training does not read, like BatchNorm's."""
    return bool(getattr(module, "track_running_stats", False))


class Parameters(nn.Module):
    """A module that only holds parameters. Our own DDP wraps it, and needs no gate."""

    def __init__(self, parameters: Sequence[Tensor]) -> None:
        super().__init__()
        self.held = nn.ParameterList(parameters)

    def forward(self) -> None:
        pass
