"""Lets Lightning's `Trainer.fit` survive failures, with any strategy inside the machine.

All machines hand over at the start of a batch. So a returning one takes the others' counters there, and goes on.
The packages `lightning` and `pytorch_lightning` have classes of their own, so this file imports neither.
"""

import math
import os
import zipfile
from collections.abc import Callable
from contextlib import nullcontext
from importlib import import_module
from pathlib import Path
from typing import Any

import torch
from torch.utils._pytree import tree_map_only

from distsgd.errors import ConfigError, require
from distsgd.integrations import checks
from distsgd.integrations.elastic.best_files import share_files
from distsgd.integrations.elastic.driver import Driver
from distsgd.integrations.elastic.loader import SharedLoader
from distsgd.integrations.elastic.team import ONLY_ONE, Team
from distsgd.integrations.parts import copies_in, patched, surround

COMPARED = (
    *("max_epochs", "max_steps", "accumulate_grad_batches", "gradient_clip_val", "limit_train_batches"),
    *("val_check_interval", "check_val_every_n_epoch"),
)
STRATEGIES = {"DeepSpeedStrategy": "DEEPSPEED", "FSDPStrategy": "FSDP1", "XLAStrategy": "XLA"}
TUNERS = "LearningRateFinder", "BatchSizeFinder"
FOLDER = "<folder>"  # stands for a callback's `dirpath`, which differs between machines


class IsOverError(Exception):
    """The others have finished."""


def attach(trainer: Any, team: Team) -> None:
    """Make the trainer's next `fit()` that of one of several machines."""
    for kind in type(trainer.strategy).__mro__:
        checks.check_backend("strategy", type(trainer.strategy).__name__, STRATEGIES.get(kind.__name__, ""))
    problem = "makes a process group that spans the machines, and cannot lose one"
    require(trainer.num_nodes == 1, "num_nodes", trainer.num_nodes, problem, "leave it out")
    for name in {kind.__name__ for each in trainer.callbacks for kind in type(each).__mro__} & {*TUNERS}:
        remedy = "run the Tuner once without distsgd, and put its result into the script"
        raise ConfigError("callbacks", name, "would find another value on each machine", remedy)
    if not any(isinstance(each, ElasticFit) for each in trainer.callbacks):
        base = import_module(type(trainer.fit_loop).__module__.partition(".loops.")[0]).Callback
        trainer.callbacks.insert(0, type("ElasticFit", (ElasticFit, base), {})(trainer, team))


class Counters:
    """The loops' progress and the callbacks' states, such as the patience of early stopping."""

    def __init__(self, trainer: Any) -> None:
        self.trainer = trainer

    def state_dict(self) -> dict[str, Any]:
        epochs = self.trainer.fit_loop.epoch_loop
        callbacks = {each.state_key: _moved(each.state_dict(), _folder(each), FOLDER) for each in self._callbacks()}
        progress = [each.state_dict() for each in self._progress()]
        return {"progress": progress, "stepped": epochs._batches_that_stepped, "callbacks": callbacks}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        loop, device = self.trainer.fit_loop, self.trainer.strategy.root_device
        for each, saved in zip(self._progress(), state["progress"], strict=True):
            each.load_state_dict(saved)
        loop.epoch_loop._batches_that_stepped = state["stepped"]
        fetcher, batches = loop._data_fetcher, loop.epoch_loop.batch_progress
        if batches.current.ready == batches.current.completed and not batches.is_last_batch:
            batches.increment_ready()  # it was saved between two batches, and Lightning has fetched the next one
            batches.is_last_batch = batches.current.ready == fetcher.length
        if fetcher.length is not None:
            fetcher.fetched, fetcher.done = batches.current.ready, batches.is_last_batch
        for each in self._callbacks():
            if saved := state["callbacks"].get(each.state_key):
                saved = tree_map_only(torch.Tensor, lambda x: x if x.dim() else x.to(device), saved)
                each.load_state_dict(_moved(saved, FOLDER, _folder(each)))

    def _callbacks(self) -> list[Any]:
        """A timer is left out, because it never has the same state on two machines."""
        return [each for each in self.trainer.callbacks if type(each).__name__ != "Timer"]

    def _progress(self) -> list[Any]:
        loop = self.trainer.fit_loop
        epochs = loop.epoch_loop
        steps = epochs.automatic_optimization.optim_progress, epochs.manual_optimization.optim_step_progress
        return [loop.epoch_progress, epochs.batch_progress, epochs.scheduler_progress, *steps]


def _folder(callback: Any) -> str:
    return os.fspath(getattr(callback, "dirpath", None) or FOLDER)


def _moved(state: Any, old: str, new: str) -> Any:
    if isinstance(state, dict):
        return type(state)({_moved(key, old, new): _moved(each, old, new) for key, each in state.items()})
    return new + state.removeprefix(old) if isinstance(state, str) and state.startswith(old) else state


class ElasticFit:
    """A callback. It comes first, so that the others see the average and the same metrics on all machines."""

    def __init__(self, trainer: Any, team: Team) -> None:
        self.trainer, self.team = trainer, team
        self.driver: Driver | None = None
        self._loader: SharedLoader | None = None
        self._agreed: dict[str, torch.Tensor] = {}  # metrics, until the next batch
        self._optimizer: Any = None
        self._is_ending = False
        self._resumed_best: list[str] = []  # what the script's own checkpoint names
        surround(trainer.strategy, "process_dataloader", self._share_data)
        surround(trainer, "save_checkpoint", self._save_the_average)
        surround(trainer._checkpoint_connector, "dump_checkpoint", self._with_name)
        surround(trainer.fit_loop, "advance", self._until_over)
        surround(trainer.fit_loop, "on_advance_end", self._agree_on_end)
        surround(trainer.fit_loop.epoch_loop, "on_advance_end", self._agree_on_end)
        _overlay_metrics(trainer._logger_connector, self._agreed)

    def on_fit_start(self, trainer: Any, module: Any) -> None:
        """The optimizer is wrapped before Lightning loads a checkpoint into it."""
        require(len(trainer.optimizers) == 1, "optimizers", len(trainer.optimizers), *ONLY_ONE)
        self.driver, self._is_ending = None, False
        self._optimizer = self.team.wrap(trainer.optimizers[0], module, self._total(is_loaded=False))
        trainer.strategy.optimizers = [self._optimizer]

    def on_train_start(self, trainer: Any, module: Any) -> None:
        loaders = trainer.fit_loop._combined_loader.flattened
        problem, remedy = "only one can be shared out among the machines", "join the datasets with ConcatDataset"
        require(len(loaders) == 1 and self._loader, "train_dataloaders", len(loaders), problem, remedy)
        assert self._loader is not None
        has_end = self._loader.length or trainer.max_steps > 0 or isinstance(trainer.limit_train_batches, int)
        require(has_end, "the training data", ..., "has no length, so it would never end", "set max_steps")
        schedulers = [each.scheduler for each in trainer.lr_scheduler_configs]
        shared = [*schedulers, Counters(trainer), *filter(None, [getattr(trainer.precision_plugin, "scaler", None)])]
        compared = {name: getattr(trainer, name) for name in COMPARED}
        self._resumed_best = [getattr(each, "best_model_path", "") for each in trainer.checkpoint_callbacks]
        self.driver = Driver(self._optimizer, self._loader, self._total(is_loaded=True), shared, compared)

    def on_train_batch_start(self, *_: Any) -> None:
        assert self.driver is not None
        self._agreed.clear()
        self.driver.begin_step()
        if self.driver.is_over:
            raise IsOverError

    def on_before_backward(self, _trainer: Any, _module: Any, loss: Any) -> None:
        if self.driver is not None:
            self.driver.note_loss(loss)

    def on_validation_start(self, trainer: Any, _: Any) -> None:
        if self.driver is not None and trainer.state.fn == "fit":
            self.driver.show_average(*copies_in(trainer.callbacks))

    def on_validation_end(self, trainer: Any, _: Any) -> None:
        if self.driver is not None and self.driver.is_shown:
            self._agree_on_metrics(self.driver)

    def on_train_epoch_end(self, trainer: Any, _: Any) -> None:
        """Callbacks may watch the metrics of the training too. This sends no weights."""
        assert self.driver is not None
        if self.driver.is_shown:
            self._agree_on_metrics(self.driver)
        elif not self.driver.is_over:
            with self.driver.loop.meeting(may_be_alone=True):
                self._agree_on_metrics(self.driver)

    def on_train_end(self, trainer: Any, _: Any) -> None:
        driver = self.driver
        assert driver is not None
        driver.hide_average()
        for callback in trainer.checkpoint_callbacks if not driver.is_over else ():
            if getattr(callback, "best_model_path", ""):
                self._share_best(driver, callback)
        came_late = driver.is_over
        driver.finish(*copies_in(trainer.callbacks))
        for callback in trainer.checkpoint_callbacks if came_late else ():
            self._save_the_final_model(callback)

    def on_exception(self, *_: Any) -> None:
        if self.driver is not None:
            self.driver.close()

    def _with_name(self, dump: Callable[..., dict[str, Any]], *arguments: Any, **options: Any) -> dict[str, Any]:
        return dump(*arguments, **options) | ({"distsgd": _name_of(self.driver)} if self.driver else {})

    def _share_best(self, driver: Driver, callback: Any) -> None:
        """A machine that has missed the save may have an earlier run's file of that name. That file stays."""
        best = Path(callback.best_model_path)
        is_doubtful = best.is_file() and callback.best_model_path not in self._resumed_best
        if driver.loop.local.of_first(is_doubtful and _is_of_another_training(best, driver)):
            best = best.parent / _name_of(driver) / best.name
            callback.best_model_path = os.fspath(best)
        share_files(driver, best.parent, [best] if best.is_file() else [])

    def _save_the_final_model(self, callback: Any) -> None:
        """Many scripts rely on the callback to save their result."""
        if getattr(callback, "dirpath", None) and getattr(callback, "save_top_k", 0):
            callback.best_model_path = os.fspath(Path(callback.dirpath, "final.ckpt"))
            self.trainer.save_checkpoint(callback.best_model_path, weights_only=True)

    def _total(self, is_loaded: bool) -> int | None:
        """Reading the loader before a checkpoint is loaded is only worth it for "auto"."""
        if not is_loaded and self.team.method != "auto":
            return None
        steps = self.team.total_steps or self.trainer.estimated_stepping_batches
        return int(steps) if 0 < steps < math.inf else None

    def _share_data(self, process: Callable[[Any], Any], loader: Any) -> Any:
        if not self.trainer.training:
            return process(loader)
        self._loader = SharedLoader(process(loader), self.team, int(os.environ.get("PL_GLOBAL_SEED", 0)))
        self._loader.is_endless = self._loader.length is not None
        if self.driver is not None:
            self.driver.use(self._loader)
        return self._loader

    def _save_the_average(self, save: Callable[..., None], *arguments: Any, **options: Any) -> None:
        """Under FSDP2, Lightning saves with torch's own format, which has no room for the method's state."""
        driver, strategy = self.driver, self.trainer.strategy
        if driver is None:
            save(*arguments, **options)
            return
        inner = patched(strategy, {"_optimizers": driver.optimizer.optimizers})
        with (
            driver.averaged(*copies_in(self.trainer.callbacks)),
            inner if driver.loop.local.is_sharded else nullcontext(),
        ):
            save(*arguments, **options)

    def _agree_on_metrics(self, driver: Driver) -> None:
        self._agreed.clear()
        own = dict(self.trainer.callback_metrics)
        means = driver.mean_of(own)
        self._agreed.update({key: torch.full_like(torch.as_tensor(own[key]), mean) for key, mean in means.items()})

    def _until_over(self, advance: Callable[[], None]) -> None:
        try:
            advance()
        except IsOverError:
            raise StopIteration from None  # Lightning's own way to leave its loop

    def _agree_on_end(self, end: Callable[..., None], *arguments: Any) -> None:
        trainer = self.trainer
        end(*arguments)
        if self.driver is not None and not self._is_ending and trainer.fit_loop._can_stop_early:
            self._is_ending = trainer.should_stop = self.driver.must_end(trainer.should_stop)


def _name_of(driver: Driver) -> str:
    return f"training-{driver.worker.origin:x}"


def _is_of_another_training(checkpoint: Path, driver: Driver) -> bool:
    """Loading it could run any code, so this only looks for the name. Another format is trusted."""
    if not zipfile.is_zipfile(checkpoint):
        return False
    with zipfile.ZipFile(checkpoint) as archive:
        pickles = [archive.read(name) for name in archive.namelist() if name.endswith("/data.pkl")]
    return not any(_name_of(driver).encode() in each for each in pickles)


def _overlay_metrics(connector: Any, agreed: dict[str, torch.Tensor]) -> None:
    """Lightning computes the metrics anew whenever a callback reads them."""
    kind = type(connector)

    def callback_metrics(self: Any) -> Any:
        metrics = kind.callback_metrics.fget(self)
        metrics.update(agreed)
        return metrics

    connector.__class__ = type(kind.__name__, (kind,), {"callback_metrics": property(callback_metrics)})
