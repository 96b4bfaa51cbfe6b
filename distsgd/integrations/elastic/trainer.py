"""Lets Hugging Face's `Trainer` survive failures.

A machine that gets the others' state leaves the trainer's loop, and enters it again as if it resumed from a checkpoint.
That checkpoint holds only the trainer's counters, because the model and the optimizer are already there.
"""

import dataclasses
import json
import os
import re
import tempfile
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any

import transformers.trainer
from transformers import TrainerCallback, TrainingArguments
from transformers.trainer import TRAINER_STATE_NAME
from transformers.trainer_callback import ExportableState

from distsgd.core.files import read_json
from distsgd.errors import require
from distsgd.integrations.elastic.best_files import share_files
from distsgd.integrations.elastic.driver import Driver
from distsgd.integrations.elastic.loader import SharedLoader
from distsgd.integrations.elastic.stop_checkpoint import save_at_stop
from distsgd.integrations.elastic.team import Team
from distsgd.integrations.parts import patched, put_inside, surround_all
from distsgd.own_loop.optimizer import DistributedOptimizer
from distsgd.own_loop.watch import log

COUNTERS = (
    "global_step",
    "epoch",
    "num_input_tokens_seen",
    "total_flos",
    "log_history",
    "best_metric",
    "best_global_step",
)
COMPARED = (
    *("per_device_train_batch_size", "gradient_accumulation_steps", "seed", "data_seed", "max_grad_norm"),
    *("lr_scheduler_type", "lr_scheduler_kwargs", "warmup_steps", "label_smoothing_factor", "neftune_noise_alpha"),
    *("eval_strategy", "eval_steps", "eval_delay", "save_strategy", "save_steps"),
    *("load_best_model_at_end", "metric_for_best_model", "greater_is_better"),
)
OF_THE_MACHINE = re.compile(r"dir|path|proc|cache|vllm|offload|worker|host|port$|^ray_|_token$|^fp8")
NOT_WEIGHTS = re.compile(r"optimizer.*|scheduler.*|scaler.*|rng_state.*|distsgd_rank.*|trainer_state.json")


class JumpError(Exception):
    """The other machines are at another step."""


class Counters:
    """The part of a trainer's state that a returning machine needs, so that it decides as the others do."""

    def __init__(self, trainer: Any) -> None:
        self.trainer = trainer

    def state_dict(self) -> dict[str, str]:
        state = self.trainer.state
        counters = {name: getattr(state, name, None) for name in COUNTERS}
        callbacks = [each.state().get("attributes", {}) for each in self._callbacks()]
        return {"json": json.dumps([counters, callbacks], default=float)}

    def load_state_dict(self, saved: dict[str, str]) -> None:
        state, (counters, callbacks) = self.trainer.state, json.loads(saved["json"])
        vars(state).update(counters)
        state.best_model_checkpoint = str(best_folder(self.trainer)) if has_best(self.trainer) else None
        for callback, attributes in zip(self._callbacks(), callbacks, strict=False):
            vars(callback).update(attributes)

    def _callbacks(self) -> list[Any]:
        return [each for each in self.trainer.callback_handler.callbacks if isinstance(each, ExportableState)]


def best_folder(trainer: Any) -> Path | None:
    step = trainer.state.best_global_step
    return Path(trainer.args.output_dir, f"checkpoint-{step}") if step else None


def has_best(trainer: Any) -> bool:
    """The folder may be that of an earlier run, or unfinished. Trainer writes its state last."""
    folder, step = best_folder(trainer), trainer.state.best_global_step

    def evaluation(state: Mapping[str, Any]) -> str:
        logged = (each.items() for each in state.get("log_history", ()) if each.get("step") == step)
        losses = {key: value for each in logged for key, value in each if re.fullmatch("eval.*_loss", key)}
        return json.dumps([state.get("best_metric"), losses], default=float, sort_keys=True)

    saved = folder and read_json(folder / TRAINER_STATE_NAME)
    return bool(saved and evaluation(saved) == evaluation(vars(trainer.state)))


class ElasticTrainer(TrainerCallback):
    """`optimizer` is that of the last `train()`. It is made once the framework has wrapped or sharded the model."""

    def __init__(self, trainer: Any, team: Team) -> None:
        problem = "would change the batch size on one machine only"
        require(not trainer.args.auto_find_batch_size, "auto_find_batch_size", True, problem, "set the batch size")
        self.trainer, self.team = trainer, team
        self.optimizer: DistributedOptimizer | None = None
        self.driver: Driver | None = None
        self._loader: SharedLoader | None = None
        self._is_training = self._has_jumped = self._has_agreed = self._has_copy = False
        arounds: dict[str, Callable[..., Any]] = {
            "_inner_training_loop": self._train,
            "get_train_dataloader": self._share_data,
            "training_step": self._note_loss,
            "evaluation_loop": self._agree_on_metrics,
            "_maybe_log_save_evaluate": self._agree_on_end,
            "_save_checkpoint": self._in_own_folder,
            "_load_from_checkpoint": self._unless_jumped,
            "_load_best_model": self._if_it_is_here,
        }
        surround_all(trainer, arounds)

    def averaged(self) -> AbstractContextManager[None]:
        return nullcontext() if self.driver is None else self.driver.averaged()

    def wrap(self) -> DistributedOptimizer:
        """Return the optimizer of this training."""
        trainer = self.trainer
        if self.driver is None:
            assert self._loader is not None
            outer, total = trainer.optimizer, trainer.state.max_steps
            self.optimizer = self.team.wrap(outer.optimizer, trainer.model, total)
            put_inside(outer, self.optimizer)
            shared = [trainer.lr_scheduler, Counters(trainer), *filter(None, [trainer.accelerator.scaler])]
            self.driver = Driver(self.optimizer, self._loader, total, shared, self._compared())
            if joined := self.optimizer._joined:
                joined.on_stop = partial(save_at_stop, trainer, self.team, self.driver.loop)
        return self.driver.optimizer

    def on_train_begin(self, *_: Any, **__: Any) -> None:
        self.wrap()
        self._begin_step()

    def on_step_begin(self, *_: Any, **__: Any) -> None:
        self._begin_step()

    def on_train_end(self, *_: Any, **__: Any) -> None:
        trainer, driver = self.trainer, self.driver
        assert driver is not None
        if trainer.args.load_best_model_at_end and not driver.is_over and (folder := best_folder(trainer)):
            files = folder.glob("*") if has_best(trainer) else ()
            own = [each for each in files if each.is_file() and not NOT_WEIGHTS.fullmatch(each.name)]
            if share_files(driver, folder, own):
                trainer.state.best_model_checkpoint, self._has_copy = str(folder), True
                trainer._load_best_model()
            if trainer.state.best_model_checkpoint:
                driver.stepper.keep_weights()
        driver.finish()

    def _begin_step(self) -> None:
        state, driver = self.trainer.state, self.driver
        assert driver is not None
        before, was_over = state.global_step, driver.loader.is_over
        driver.begin_step()
        if driver.is_over:
            state.global_step, state.best_model_checkpoint = state.max_steps, None
        driver.loader.is_over |= state.global_step >= state.max_steps
        if state.global_step != before or driver.loader.is_over != was_over:
            raise JumpError

    def _train(self, train: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        trainer = self.trainer
        if isinstance(last := getattr(trainer.optimizer, "optimizer", None), DistributedOptimizer):
            trainer.optimizer = last.optimizers[0]  # a second train() finds Accelerate's wrapper
        self.driver, self._loader, self._is_training, self._has_copy = None, None, True, False
        self._choose_folder(claims=False)
        # The shares know the place in the data. Trainer would skip batches again.
        not_skipping = patched(transformers.trainer, {"skip_first_batches": lambda loader, *_, **__: loader})
        try:
            with not_skipping, tempfile.TemporaryDirectory() as folder:
                try:
                    return train(*arguments, **options)
                except JumpError:
                    self._has_jumped = True
                while True:
                    try:
                        return self._resume(train, folder, *arguments, **options)
                    except JumpError:
                        pass
        finally:
            self._is_training = self._has_jumped = self._has_agreed = False
            if self.driver is not None:
                self.driver.close()

    def _resume(self, train: Callable[..., Any], folder: str, *arguments: Any, **options: Any) -> Any:
        trainer, args = self.trainer, self.trainer.args
        trainer.state.save_to_json(os.fspath(Path(folder, TRAINER_STATE_NAME)))
        off = dict.fromkeys(("eval_on_start", "restore_callback_states_from_checkpoint", "ignore_data_skip"), False)
        with patched(args, off), patched(trainer, {"_created_lr_scheduler": False}):
            return train(*arguments, **options | {"resume_from_checkpoint": folder})

    def _in_own_folder(self, save: Callable[..., None], *arguments: Any, **options: Any) -> None:
        self._choose_folder(claims=True)
        save(*arguments, **options)

    def _choose_folder(self, claims: bool) -> None:
        args = self.trainer.args
        if (folder := self.team.own_folder(Path(args.output_dir), claims)) != Path(args.output_dir):
            if args.should_save:
                log.warning("distsgd: another machine saves into %s, so this one uses %s", args.output_dir, folder)
            args.output_dir = os.fspath(folder)

    def _unless_jumped(self, load: Callable[..., None], *arguments: Any, **options: Any) -> None:
        if not self._has_jumped:
            load(*arguments, **options)

    def _if_it_is_here(self, load: Callable[[], None]) -> None:
        assert self.driver is not None
        if self._has_copy or self.driver.loop.local.of_first(has_best(self.trainer)):
            load()
        else:
            self.trainer.state.best_model_checkpoint = None

    def _share_data(self, make_loader: Callable[[], Any]) -> Any:
        args = self.trainer.args
        if self._is_training and self._loader is not None:
            return self._loader
        loader = SharedLoader(make_loader(), self.team, args.seed if args.data_seed is None else args.data_seed)
        self._loader = loader if self._is_training else None
        return loader

    def _note_loss(self, training_step: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        loss = training_step(*arguments, **options)
        if self.driver is not None:
            self.driver.note_loss(loss)
        return loss

    def _agree_on_metrics(self, evaluate: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        output = evaluate(*arguments, **options)
        if self.driver is not None and self.driver.is_shown and output.metrics:
            output.metrics.update(self.driver.mean_of(output.metrics))
        return output

    def _agree_on_end(self, log_save_evaluate: Callable[..., None], *arguments: Any, **options: Any) -> None:
        trainer, driver = self.trainer, self.driver
        assert driver is not None
        if driver.loader.is_over:  # it has taken no step, and must not save the final model as a checkpoint
            trainer.control.should_training_stop = True
            return
        with driver.averaged() if trainer.control.should_evaluate or trainer.control.should_save else nullcontext():
            log_save_evaluate(*arguments, **options)
        if trainer.state.global_step < trainer.state.max_steps and not self._has_agreed:
            self._has_agreed = driver.must_end(trainer.control.should_training_stop)
            trainer.control.should_training_stop = self._has_agreed

    def _compared(self) -> dict[str, object]:
        """Settings of subclasses count too, such as DPO's beta, unless their names point to the machine."""
        trainer, args = self.trainer, self.trainer.args
        plain = {each.name for each in dataclasses.fields(TrainingArguments)}
        added = [each.name for each in dataclasses.fields(args) if each.name not in plain]
        values = {name: getattr(args, name, None) for name in added if not OF_THE_MACHINE.search(name)}
        values = {name: each for name, each in values.items() if isinstance(each, bool | int | float | None)}
        values |= {name: getattr(args, name, None) for name in COMPARED}
        if self.team.has_own_data:
            del values["per_device_train_batch_size"], values["seed"], values["data_seed"]
        values = {name: getattr(each, "value", each) for name, each in values.items()}
        return {"trainer": type(trainer).__name__, **values, "number of steps": trainer.state.max_steps}
