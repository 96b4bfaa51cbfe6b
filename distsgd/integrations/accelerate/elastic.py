"""Finds the objects of a script that uses Accelerate, and hands them to a `ScriptLoop`."""

import gc
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple, cast

from torch import nn
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler
from torch.utils.data import DataLoader, SequentialSampler

from distsgd.core.choosing import USUAL_STEPS
from distsgd.core.joined import noting_refusals
from distsgd.core.variables import variables
from distsgd.errors import UnshareableError, require_shareable
from distsgd.integrations.accelerate.schedules import fit_schedules, schedulers_of
from distsgd.integrations.accelerate.split import SplitAccelerator, as_on_first_machine
from distsgd.integrations.elastic.loader import SharedLoader
from distsgd.integrations.elastic.sources import length_of
from distsgd.integrations.elastic.team import ONLY_ONE, Team
from distsgd.integrations.muting.stages import MUTING
from distsgd.integrations.parts import put_inside
from distsgd.integrations.patching import surround
from distsgd.integrations.script_loop import ending
from distsgd.integrations.script_loop.feeds import SplitBatches, feed_of
from distsgd.integrations.script_loop.loaders import ScriptLoader
from distsgd.integrations.script_loop.loop import TOTAL, ScriptLoop
from distsgd.own_loop.ranks.watch import log
from distsgd.participant.optimizer import DistributedOptimizer, participant_of
from distsgd.participant.plan import Phase, Plan

ACCUMULATION = "gradient_accumulation_steps"
NO_LOADER = "pass the training DataLoader to prepare() together with the optimizer, and take each batch from it"


class Prepared(NamedTuple):
    """A loader as the script has made it, as Accelerate has split it, and as the script gets it back."""

    given: DataLoader[Any]
    split: Any
    returned: ScriptLoader

    @property
    def shuffles(self) -> bool:
        return not isinstance(getattr(self.given.batch_sampler, "sampler", self.given.sampler), SequentialSampler)


@dataclass
class Found:
    """What the script has prepared for one training."""

    optimizer: Any = None  # Accelerate's wrapper
    data: Prepared | None = None
    loader: SharedLoader | None = None
    measured_batches: int = 0  # the length of the loader when it made its schedule


class ElasticAccelerator:
    """The replacement of one accelerator's `prepare`. It sees all that the script prepares, for each training."""

    def __init__(self, accelerator: Any, team: Team) -> None:
        self.accelerator = accelerator
        self.team = team
        self.loop: ScriptLoop | None = None  # from the first batch
        self._split: SplitAccelerator | None = None
        self._found = Found()
        self._newest_data: Prepared | None = None  # the next training may use it
        self._earlier_data: Prepared | None = None  # this training uses it, unless it gets its own
        surround(accelerator, "backward", self._backward)
        surround(accelerator, "no_sync", self._no_sync)
        surround(accelerator, "unscale_gradients", self._unless_idle)
        surround(accelerator, "skip_first_batches", self._skip_first)
        surround(accelerator, "check_trigger", self._on_any_machine)
        surround(accelerator, "wait_for_everyone", self._at_the_end)
        surround(accelerator, "end_training", self._finishing)
        surround(accelerator, "log", _unless_muted)
        accelerator.prepare = self.prepare

    def prepare(self, *objects: Any, **options: Any) -> Any:
        optimizers = [each for each in objects if isinstance(each, Optimizer)]
        if optimizers:
            self._end_earlier_training()
        found = self._found
        require_shareable(len(optimizers) + (found.optimizer is not None) < 2, "optimizers", ..., *ONLY_ONE)
        prepared = type(self.accelerator).prepare(self.accelerator, *objects, **options)
        results = [*prepared] if len(objects) > 1 else [prepared]
        loaders = []
        for place, (given, result) in enumerate(zip(objects, results, strict=True)):
            if isinstance(given, DataLoader):
                results[place] = ScriptLoader(result, partial(self._other_batches, result))
                loaders.append(Prepared(given, result, results[place]))
            elif isinstance(given, Optimizer):
                self._take_optimizer(result)
        data = next((each for each in loaders if each.shuffles), loaders[0] if loaders and optimizers else None)
        if data and self.loop is None and (found.data is None or found.data is self._earlier_data):
            self._take_data(data)
        self._newest_data = data if data and self.loop else self._newest_data
        if found.data and found.data.returned.was_measured and any(isinstance(each, LRScheduler) for each in objects):
            found.measured_batches = length_of(found.loader) or 0
        return tuple(results) if len(objects) > 1 else results[0]

    def start(self) -> ScriptLoop:
        """Wrap the optimizer, once the script has prepared all that belongs to it."""
        if self.loop is not None:
            return self.loop
        accelerator = self.accelerator
        outer = self._found.optimizer
        require_shareable(outer, "optimizer", ..., "was not prepared before the first batch", "pass it to prepare()")
        if (loader := self._found.loader) is None:
            raise UnshareableError("the training data", ..., "cannot be divided among the machines", NO_LOADER)
        model = _model_of(outer.optimizer, [*map(accelerator.unwrap_model, accelerator._models)])
        objects = [each for each in gc.get_objects() if issubclass(type(each), Optimizer | LRScheduler)]
        schedulers = schedulers_of(outer, objects)
        with as_on_first_machine(accelerator, loader.passes):
            length = fit_schedules(accelerator, self.team, schedulers, self._found.measured_batches, loader.length)
        if length.steps is None and self.team.method == "auto":
            log.warning('distsgd: "auto" assumes %d steps. To tell it better, %s', USUAL_STEPS, TOTAL)
        has_end = length.steps or loader.length or loader.has_endless_sampler  # the script then ends by itself
        require_shareable(has_end, "the training data", ..., "has no length, so it would never end", TOTAL)
        optimizer = self.team.wrap(outer.optimizer, model, length.steps or USUAL_STEPS)
        _refuse_other_optimizers(optimizer, objects)
        put_inside(outer, optimizer)
        accumulation = accelerator.gradient_accumulation_steps
        feed = feed_of(loader)
        self.loop = loop = ScriptLoop(participant_of(optimizer), feed, length, accumulation)
        loop.ends_at_total = loader.length is None
        loop.on_batch = partial(setattr, loader.loader, "end_of_dataloader")  # a stream ends elsewhere
        if isinstance(feed, SplitBatches):
            self._split = SplitAccelerator(accelerator, outer, loop, feed, schedulers)
        compared = self._split.compared if self._split else {ACCUMULATION: accumulation}
        assert self._found.data is not None
        self._found.data.returned.measure = loop.apparent_length
        plan = Plan(
            total=length.steps,
            shared=[*schedulers, loop.position, *filter(None, [accelerator.scaler]), *accelerator._custom_objects],
            compared=compared | {"number of steps": length.steps},
            variables=variables,
            output=accelerator.project_dir,
        )
        loader.begin(loop.participant, plan)
        ending.watch(loop, optimizer)
        return loop

    def _end_earlier_training(self) -> None:
        """A new optimizer begins the next training, as in a cross-validation. That may keep its data."""
        ending.end_training()
        if self.loop is not None:
            self._earlier_data = self._newest_data or self._found.data
            self._found = Found()
            self.loop = self._newest_data = self._split = None
            assert self._earlier_data is not None
            self._take_data(self._earlier_data)

    def _take_optimizer(self, outer: Any) -> None:
        self._found.optimizer = outer
        outer.averaged = lambda *copies: self.loop.averaged(*copies) if self.loop else nullcontext()
        outer.finish = lambda *copies: self.start().participant.finish(*copies)
        outer.stats = lambda: self.start().participant.stats()
        surround(outer, "step", self._step)

    def _take_data(self, data: Prepared) -> None:
        found = self._found
        seed = getattr(self.accelerator.dataloader_config, "data_seed", None) or 0
        found.data = data
        found.loader = SharedLoader(data.split, self.team, seed, self.accelerator.gradient_accumulation_steps)
        was_shared = data.returned.was_measured and data is self._earlier_data
        found.measured_batches = length_of(found.loader if was_shared else data.given) or 0
        data.returned.stand_for(found.loader, partial(self._batches, data))

    def _batches(self, data: Prepared) -> Iterator[Any]:
        """After its training, a loader yields all its batches again."""
        is_training = data is self._found.data and (self.loop is None or ending.is_running(self.loop))
        yield from self.start().batches() if is_training else self._other_batches(data.split)

    def _other_batches(self, loader: Any) -> Iterator[Any]:
        """Such a loader is not divided, and each machine evaluates the average."""
        if self.loop is None:
            return cast("Iterator[Any]", iter(loader))
        self.loop.begin_evaluation()
        return self.loop.other_batches(loader, iter(loader), self.accelerator._models)

    @property
    def _is_idle(self) -> bool:
        return self.loop is not None and self.loop.is_idle

    def _unless_idle(self, call: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        return None if self._is_idle else call(*arguments, **options)

    def _step(self, step: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        if not self.accelerator.sync_gradients:
            return step(*arguments, **options)
        if self.loop is None or not (self._is_idle or self.loop.feed.has_batch):
            raise UnshareableError("the training data", ..., "is not divided among the machines", NO_LOADER)
        return self.loop.step(partial(step, *arguments, **options))

    def _backward(self, backward: Callable[..., None], loss: Any, **options: Any) -> None:
        if self.loop is None:
            backward(loss, **options)
        elif not self._is_idle:
            self.loop.participant.note_loss(loss / self.accelerator.gradient_accumulation_steps)
            with nullcontext() if self.accelerator.sync_gradients else self.loop.participant.accumulating():
                if self._split:
                    self._split.backward(partial(backward, **options), loss)
                else:
                    backward(loss, **options)

    @contextmanager
    def _no_sync(self, no_sync: Callable[..., Any], model: Any) -> Iterator[None]:
        """With one process, Accelerate's own does nothing."""
        with no_sync(model), self.loop.participant.accumulating() if self.loop else nullcontext():
            yield

    def _skip_first(self, skip: Callable[..., Any], dataloader: Any, num_batches: int = 0) -> Any:
        if self._found.data is None or dataloader is not self._found.data.returned:
            return skip(dataloader, num_batches)
        self.start().skip_first(num_batches)
        return dataloader

    def _on_any_machine(self, check_trigger: Callable[[], bool]) -> bool:
        is_set = check_trigger()
        if self.loop is None or self.loop.participant.is_over:
            return is_set
        participant = self.loop.participant
        if participant.phase is Phase.BEHIND:
            return False
        if participant.owner is not None:
            return participant.of_owner(bool(is_set and not participant.is_added))
        return any(participant.gather(is_set).values())

    def _at_the_end(self, wait: Callable[[], None]) -> None:
        if self.loop is not None and self.loop.is_at_total and self.loop.has_stepped:
            self.loop.participant.show_average()
        wait()

    def _finishing(self, end_training: Callable[[], None]) -> None:
        ending.end_training()
        end_training()


def _unless_muted(log: Callable[..., None], *arguments: Any, **options: Any) -> None:
    if not MUTING.is_muted:
        log(*arguments, **options)


def _model_of(optimizer: Optimizer, models: Sequence[nn.Module]) -> nn.Module:
    trained = _parameters_of(optimizer)
    parts = [each for each in dict.fromkeys(models) if not trained.isdisjoint(each.parameters())]
    require_shareable(parts, "model", ..., "was not prepared", "pass the model that the optimizer trains to prepare()")
    return parts[0] if len(parts) == 1 else nn.ModuleList(parts)


def _parameters_of(optimizer: Optimizer) -> set[Any]:
    return {each for group in vars(optimizer).get("param_groups", ()) for each in group["params"]}


def _refuse_other_optimizers(ours: DistributedOptimizer, objects: Sequence[Any]) -> None:
    """One that the script has not prepared would train its parameters alone."""
    participant = participant_of(ours)

    def refuse(other: Optimizer, *_: object) -> None:
        with noting_refusals():
            require_shareable(participant.is_over, "optimizers", type(other).__name__, *ONLY_ONE)

    for each in objects:
        if isinstance(each, Optimizer) and not _parameters_of(each) <= _parameters_of(ours.optimizers[0]):
            each.register_step_pre_hook(refuse)
