"""Lightning's validations under a split batch. Added machines compute some batches, and get the metrics."""

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from types import SimpleNamespace
from typing import Any

from torch import nn

from distsgd.integrations.muting.stages import MUTING
from distsgd.integrations.patching import surround, surrounded
from distsgd.integrations.script_loop import shortening
from distsgd.integrations.split.evaluation import Evaluation
from distsgd.integrations.split.passes import Passes
from distsgd.integrations.split.side_effects import trace_of

OWN = {"training", "_current_fx_name", "_metric_attributes"}  # Lightning sets these in each validation


class SharedValidation:
    """`validation_step` works by side effects, so the machines share the calls of the model inside it."""

    _passes: Passes  # from `begin`

    def __init__(self, trainer: Any) -> None:
        self.trainer = trainer
        self._loop = trainer.fit_loop.epoch_loop.val_loop
        self._evaluation: Evaluation | None = None
        self._patches = ExitStack()
        self._loaders: set[int] = set()  # of which this machine has computed a batch
        self._is_inside = False  # a call of the model
        self._logs = SimpleNamespace(count=0)  # logging is a side effect too
        self._before: object = None  # the module, when the validation began
        surround(self._loop, "_evaluation_step", self._step)

    def begin(self, passes: Passes) -> None:
        if not passes.split.is_led:
            return
        counts = self.trainer.num_val_batches
        is_known = all(isinstance(each, int) for each in counts)
        self._evaluation = evaluation = Evaluation(passes.split, sum(counts) if is_known else 0)
        self._passes = passes
        self._loaders = set()
        if evaluation.is_added and not shortening.is_allowed():
            self._evaluation = None
        self._before = self._module_trace()
        if self._evaluation and evaluation.is_shared:
            module = self.trainer.lightning_module
            self._patches.enter_context(surrounded(module, "log", self._log))
            trained = {*passes.split.parameters}
            for each in (module, *module.children()):
                if not trained.isdisjoint(each.parameters()):
                    self._patches.enter_context(surrounded(each, "_call_impl", partial(self._call, evaluation, each)))

    def end(self) -> None:
        """The checkpoints that follow are true again."""
        self._patches.close()
        if self._evaluation:
            MUTING.follow(self._passes.participant)
            if self._evaluation.is_added and self._is_partial:
                self._passes.split.note_short_evaluation(has_left_traces=self._module_trace() != self._before)
        self._evaluation = None

    @property
    def _is_partial(self) -> bool:
        return bool(self.trainer.num_val_batches != [1])

    def _module_trace(self) -> object:
        """A module may set a weight of its loss by what it has validated."""
        is_needed = self._evaluation is not None and self._evaluation.is_added
        modules = self.trainer.lightning_module.modules() if is_needed else ()
        return [trace_of([each for key, each in vars(module).items() if key not in OWN]) for module in modules]

    def _log(self, log: Callable[..., None], *arguments: Any, **options: Any) -> None:
        self._logs.count += 1
        log(*arguments, **options)

    def _step(self, step: Callable[..., None], batch: Any, number: int, loader: int, *rest: Any) -> None:
        """A module's hooks may fail after a loader without any batch."""
        if (evaluation := self._evaluation) is None:
            step(batch, number, loader, *rest)
            return
        is_last_loader = loader + 1 == len(self.trainer.num_val_batches)
        is_needed = loader not in self._loaders and (evaluation.is_done or len(self.trainer.num_val_batches) > 1)
        if evaluation.begin_batch() or is_needed:
            self._loaders.add(loader)
            step(batch, number, loader, *rest)
        if evaluation.is_added and self._is_partial:
            shortening.note(self._passes.participant)
        if evaluation.is_done and is_last_loader and loader in self._loaders:
            raise StopIteration  # Lightning's own way to leave its loop

    def _call(
        self, evaluation: Evaluation, module: nn.Module, call: Callable[..., Any], *given: Any, **named: Any
    ) -> Any:
        if self._is_inside:
            return call(*given, **named)
        self._is_inside = True
        try:
            return evaluation.result(partial(call, *given, **named), (given, named), [self._logs, *module.modules()])
        finally:
            self._is_inside = False
