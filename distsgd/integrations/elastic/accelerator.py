"""Lets a loop that uses Accelerate survive failures, through its training loader.

The script's own counters cannot be set. So a returning machine passes through the completed epochs, untrained.
Nothing marks the end of such a script either. So the model shows the average whenever the script leaves its loader.
"""

import atexit
import gc
import itertools
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any

import torch.distributed as dist
from torch import nn
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler
from torch.utils.data import DataLoader, SequentialSampler

from distsgd.core.choosing import USUAL_STEPS
from distsgd.core.joined import noting_refusals
from distsgd.core.script_process import has_ended_on_purpose
from distsgd.errors import ConfigError, LoopError, require
from distsgd.integrations.elastic.driver import Driver
from distsgd.integrations.elastic.loader import SharedLoader
from distsgd.integrations.elastic.schedules import TOTAL, fit_schedules, schedulers_of
from distsgd.integrations.elastic.sources import length_of
from distsgd.integrations.elastic.team import ONLY_ONE, Team
from distsgd.integrations.parts import put_inside, surround, trained_by
from distsgd.own_loop.averaging import Weights
from distsgd.own_loop.elastic import handover
from distsgd.own_loop.steps import plain_arithmetic
from distsgd.own_loop.watch import log

MOST_PASSED_EPOCHS, MOST_EMPTY_EPOCHS = 1000, 100_000  # after the end of the training
OVERRUN = (
    "distsgd: ENDS THE TRAINING at step %d, where its schedule has ended and the machines together have used all its "
    "batches. The script counts on, but trains no more. For a longer training, %s"
)
NO_LOADER = "pass the training DataLoader to prepare() together with the optimizer, and take each batch from it"


class Position:
    """The batches that each machine has taken so far."""

    def __init__(self) -> None:
        self.batches = 0

    def state_dict(self) -> dict[str, int]:
        return {"batches": self.batches}

    def load_state_dict(self, state: dict[str, int]) -> None:
        self.batches = state["batches"]


class ElasticAccelerator:
    """It takes the place of one accelerator's `prepare`, and so sees all that the script prepares."""

    def __init__(self, accelerator: Any, team: Team, prepare: Callable[..., Any]) -> None:
        self.accelerator, self.team, self._prepare = accelerator, team, prepare
        self.driver: Driver | None = None
        self.loader: SharedLoader | None = None
        self.position, self._outer = Position(), None
        self._epoch = self._whole_length = 0  # of the script; of the loader before it was shared out
        self._joined_with: list[Any] | None = None  # the shared states, while the script skips epochs
        self._has_guessed = False  # the number of steps
        self._has_skipped = self._has_stepped = self._is_passing = self._has_failed = False
        surround(accelerator, "backward", self._note_loss)
        surround(accelerator, "unscale_gradients", self._unless_passing)
        surround(accelerator, "skip_first_batches", self._not_skipping)
        surround(accelerator, "wait_for_everyone", self._at_the_end)
        surround(accelerator, "end_training", self._finishing)
        accelerator.prepare = self.prepare

    def prepare(self, *objects: Any, **options: Any) -> Any:
        optimizers = [each for each in objects if isinstance(each, Optimizer)]
        require(len(optimizers) + (self._outer is not None) < 2, "optimizers", ..., *ONLY_ONE)
        training = None if self.loader else _training_loader(objects, is_certain=bool(optimizers))
        prepared = self._prepare(*objects, **options)
        results = [*prepared] if len(objects) > 1 else [prepared]
        for place, (given, result) in enumerate(zip(objects, results, strict=True)):
            if given is training and training is not None:
                seed = getattr(self.accelerator.dataloader_config, "data_seed", None) or 0
                self.loader, self._whole_length = SharedLoader(result, self.team, seed), length_of(given) or 0
                results[place] = TrainingLoader(self.loader, self._batches)
            elif isinstance(given, DataLoader):
                results[place] = ScriptLoader(result, partial(self._other_batches, result))
            elif isinstance(given, Optimizer):
                self._outer = result
                result.averaged, result.finish, result.stats = self.averaged, self.finish, self._stats
                surround(result, "step", self._step)
        return tuple(results) if len(objects) > 1 else results[0]

    @property
    def is_behind(self) -> bool:
        """Whether the script is in an epoch that the training has left. Its checkpoint must not be overwritten."""
        driver = self.driver
        return bool(driver and self._joined_with and not driver.is_over and driver.worker.step != driver.total)

    def averaged(self, *copies: nn.Module) -> Any:
        return nullcontext() if self.driver is None else self.driver.averaged(*copies)

    def finish(self, *copies: nn.Module) -> None:
        self.start().finish(*copies)

    def start(self) -> Driver:
        """Wrap the optimizer, once the script has prepared all that belongs to it."""
        if self.driver is not None:
            return self.driver
        accelerator, outer = self.accelerator, self._outer
        require(outer, "optimizer", ..., "was not prepared before the first batch", "pass it to prepare()")
        require(self.loader, "the training data", ..., "cannot be shared out among the machines", NO_LOADER)
        assert outer is not None and self.loader is not None  # noqa: PT018
        models = [accelerator.unwrap_model(each) for each in accelerator._models]
        if (model := trained_by(outer.optimizer, models)) is None:
            raise ConfigError("model", ..., "was not prepared", "pass the model that the optimizer trains to prepare()")
        found = [each for each in gc.get_objects() if issubclass(type(each), Optimizer | LRScheduler)]
        _refuse_other_optimizers(outer.optimizer, found)
        schedulers = schedulers_of(outer, found)
        lengths = self._whole_length, self.loader.length
        total, self._has_guessed = fit_schedules(accelerator, self.team, schedulers, *lengths)
        if total is None and self.team.method == "auto":
            log.warning('distsgd: "auto" assumes %d steps. To tell it better, %s', USUAL_STEPS, TOTAL)
        require(total or self.loader.length, "the training data", ..., "has no length, so it would never end", TOTAL)
        put_inside(outer, optimizer := self.team.wrap(outer.optimizer, model, total or USUAL_STEPS))
        shared = [*schedulers, self.position, *filter(None, [accelerator.scaler]), *accelerator._custom_objects]
        compared = {"gradient_accumulation_steps": accelerator.gradient_accumulation_steps, "number of steps": total}
        self.driver = Driver(optimizer, self.loader, total, shared, compared)
        atexit.register(self._exit)
        surround(sys, "exit", self._note_exit)
        return self.driver

    def resume(self, batches: int | None) -> None:
        """Note that the script has loaded a checkpoint, and begins its loop in that epoch.

        A checkpoint that distsgd has not written lacks the number of `batches`.
        """
        driver = self.start()
        accumulation, length = self.accelerator.gradient_accumulation_steps, driver.loader.length or sys.maxsize
        epochs, steps = divmod(driver.worker.step, -(-length // accumulation))
        self.position.batches = epochs * length + steps * accumulation if batches is None else batches
        self._epoch = self.position.batches // length

    def _batches(self) -> Iterator[Any]:
        """Yield the rest of the script's epoch."""
        driver, position = self.start(), self.position
        length = driver.loader.length or sys.maxsize
        end, is_empty = (self._epoch + 1) * length, True
        try:
            while position.batches < end and self._may_go_on(driver) and position.batches < end:
                if self._joined_with is not None:  # the script may have stepped its scheduler in the skipped epochs
                    handover.load_states(driver.stepper, driver.shared, self._joined_with)
                    self._joined_with = None
                for batch in driver.loader.take(length - position.batches % length):
                    position.batches = expected = position.batches + 1
                    driver.loader.loader.end_of_dataloader = expected % length == 0  # a stream ends elsewhere
                    is_empty = False
                    yield batch
                    if expected % length and not (self._may_go_on(driver) and position.batches == expected):
                        break
            if is_empty and driver.loader.length and self._epoch < position.batches // length + MOST_PASSED_EPOCHS:
                yield from self._pass_through(driver)
            self._epoch += 1
            if self._epoch * length > position.batches + MOST_EMPTY_EPOCHS * length:
                raise LoopError("the training is over, but the script has missed some steps, and waits for them")
        except GeneratorExit:
            self._leave_loader()
            raise
        self._leave_loader()

    def _other_batches(self, loader: Any) -> Iterator[Any]:
        """Each machine reads all of such a loader, and evaluates the average."""
        self._leave_loader()
        return iter(loader)

    def _pass_through(self, driver: Driver) -> Iterator[Any]:
        """Yield one batch that trains nothing. Most scripts fail on an epoch without any, when they print its loss."""
        statistics = driver.stepper.flat.statistics()
        before, self._is_passing = [each.clone() for each in statistics], True
        try:
            for batch in driver.loader.first_batch():
                driver.loader.loader.end_of_dataloader = True
                yield batch
        finally:
            self._is_passing = False
            for each, value in zip(statistics, before, strict=True):
                each.copy_(value)

    def _unless_passing(self, call: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        return None if self._is_passing else call(*arguments, **options)

    def _may_go_on(self, driver: Driver) -> bool:
        """End a script at the total if it has missed steps, or if its schedule was shortened to end there."""
        if driver.total and driver.worker.step == driver.total and driver.loop.has_begun:
            if self._has_skipped or driver.loader.length is None:
                return False
            if self._has_guessed:
                if self.position.batches == self._epoch * driver.loader.length:
                    log.warning(OVERRUN, driver.total, TOTAL)
                return False
            driver.hide_average()
            return not driver.is_over
        before = self.position.batches
        driver.begin_step()
        if self.position.batches != before:
            self._joined_with, self._has_skipped = handover.states_of(driver.stepper, driver.shared), True
            self._has_stepped = False
            return self._may_go_on(driver)
        return not driver.is_over

    def _leave_loader(self) -> None:
        if self.driver is not None and self._has_stepped and sys.exc_info()[0] in (None, GeneratorExit):
            self.driver.show_average()

    def _step(self, step: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        if self.accelerator.sync_gradients and not self._is_passing:
            has_batch = self.driver is not None and self.driver.stepper.shares.taken > 0
            require(has_batch, "the training data", ..., "is not shared out among the machines", NO_LOADER)
            assert self.driver is not None
            if self.driver.is_shown:
                raise LoopError("the script has evaluated between backward() and step(); evaluate after the step")
            self._has_stepped = True
        return self._unless_passing(step, *arguments, **options)

    def _note_loss(self, backward: Callable[..., None], loss: Any, **options: Any) -> None:
        if self.driver is not None and not self._is_passing:
            self.driver.note_loss(loss / self.accelerator.gradient_accumulation_steps)
        self._unless_passing(backward, loss, **options)

    def _not_skipping(self, skip: Callable[..., Any], loader: Any, *arguments: Any, **options: Any) -> Any:
        """The training loader knows its place."""
        return loader if isinstance(loader, TrainingLoader) else skip(loader, *arguments, **options)

    def _at_the_end(self, wait: Callable[[], None]) -> None:
        if self.driver is not None and self.driver.worker.step == self.driver.total:
            self._leave_loader()
        wait()

    def _finishing(self, end_training: Callable[[], None]) -> None:
        if (driver := self.driver) and self._has_stepped and not (driver.is_shown or driver.is_over):
            log.warning("distsgd: the model BECOMES THE MEAN ONLY NOW. If the script has saved it before, %s", TOTAL)
        self._leave_loader()
        self._end()
        end_training()

    def _stats(self) -> dict[str, float]:
        return self.start().optimizer.stats()

    def _note_exit(self, leave: Callable[[Any], None], code: Any = None) -> None:
        """A script may catch its error and exit, as Hydra does."""
        self._has_failed = bool(code)
        leave(code)

    def _exit(self) -> None:
        """Before the known end, only the exit code tells whether the script was done. So the launcher decides."""
        driver, has_group = self.driver, self.accelerator.num_processes == 1 or dist.is_initialized()
        if driver is None or not has_group or _is_cut_short(driver):
            return
        if self._has_failed or hasattr(sys, "last_value"):
            if driver.loop.notices.is_holding and driver.loop.local.size == 1:
                driver.close()  # this saves. The signal may have ended the workers of an evaluation's loader
        elif driver.is_over or driver.worker.step >= (driver.total or 0):
            self._end()
        elif driver.is_shown and driver.optimizer._joined:
            driver.optimizer._joined.finish()

    def _end(self) -> None:
        """Finish with the average that the script has seen, and may have saved."""
        if (driver := self.driver) is None or _is_cut_short(driver):
            return
        if driver.is_shown:
            with plain_arithmetic(driver.stepper.flat.device):
                seen = Weights.of(driver.stepper.flat)
                driver.hide_average()
                seen.put_into(driver.stepper.flat)
            driver.stepper.keep_weights()
        elif not driver.is_over and (self._has_stepped or not self._has_skipped):
            return
        driver.finish()


class ScriptLoader:
    """The script gets this in place of a loader. All but its `batches` is that loader's."""

    def __init__(self, loader: Any, batches: Callable[[], Iterator[Any]]) -> None:
        self._loader, self._batches = loader, batches

    def __len__(self) -> int:
        return len(self._loader)

    def __iter__(self) -> Iterator[Any]:
        return self._batches()

    def __getattr__(self, name: str) -> Any:
        return getattr(vars(self).get("_loader"), name)


class TrainingLoader(ScriptLoader):
    def set_epoch(self, epoch: int) -> None:
        """The shares decide on the order."""


def _is_cut_short(driver: Driver) -> bool:
    """Return whether the training was stopped. The script may have caught that, and atexit sees no `SystemExit`."""
    joined = driver.optimizer._joined
    is_leaving = joined is not None and joined.is_leaving and driver.worker.step != driver.total
    return has_ended_on_purpose() or (not driver.worker.is_over and (driver.stepper.is_closed or is_leaving))


def _training_loader(objects: Sequence[Any], is_certain: bool) -> Any:
    """Return the first loader that shuffles. Beside the optimizer, the first of all will do too."""
    loaders = [each for each in objects if isinstance(each, DataLoader)]
    samplers = [getattr(each.batch_sampler, "sampler", each.sampler) for each in loaders]
    shuffled = itertools.compress(loaders, (not isinstance(each, SequentialSampler) for each in samplers))
    return next(itertools.chain(shuffled, loaders if is_certain else ()), None)


def _refuse_other_optimizers(ours: Optimizer, objects: Sequence[Any]) -> None:
    """One that the script has not prepared would train its parameters alone."""

    def parameters_of(optimizer: Optimizer) -> set[Any]:
        return {each for group in vars(optimizer).get("param_groups", ()) for each in group["params"]}

    def refuse(other: Optimizer, *_: object) -> None:
        with noting_refusals():
            raise ConfigError("optimizers", type(other).__name__, *ONLY_ONE)

    for each in objects:
        if isinstance(each, Optimizer) and not parameters_of(each) <= parameters_of(ours):
            each.register_step_pre_hook(refuse)
