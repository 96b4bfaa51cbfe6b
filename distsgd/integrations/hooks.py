"""Adapts a framework in a process of `distsgd join`, right after the script has imported it.

Importing more here would slow down launchers such as torchrun, and could meet a module that is half imported.
"""

import logging
import sys
from collections.abc import Callable
from importlib import import_module
from types import ModuleType
from typing import Any

from distsgd.core.joined import method_of_run, noting_refusals
from distsgd.core.output import print_warnings, survive_lost_output
from distsgd.core.script_process import has_ended_on_purpose
from distsgd.integrations import first_seed, own_order
from distsgd.integrations.muting import file_calls
from distsgd.integrations.muting.stages import MUTING
from distsgd.integrations.patching import surround_in_class
from distsgd.integrations.pytorch.calls import for_script, is_scripts
from distsgd.integrations.pytorch.script import Script
from distsgd.integrations.script_loop import exits

TORCHRUN = "torch.distributed.elastic.multiprocessing.api"  # it calls a stopped script a failure
SCRIPT = Script()


def adapt(module: ModuleType) -> None:
    ADAPTERS[module.__name__](module)
    if not module.__name__.startswith(("torch", "distsgd.")):
        first_seed.give_unless_seeded()


def _ours(name: str) -> Any:
    return import_module(f"distsgd.integrations.{name}")


def _team() -> Any:
    return _ours("elastic.team").Team(method_of_run(), {})


def _around(owner: Any, name: str, around: Callable[..., Any]) -> None:
    def noting(*arguments: Any, **options: Any) -> Any:
        with noting_refusals():
            return around(*arguments, **options)

    surround_in_class(owner, name, noting)


def _after_torch(module: Any) -> None:
    file_calls.adapt(module)
    first_seed.give_to_plain_script()


def _own_optimizer(module: Any) -> None:
    def make(original: Callable[..., None], *arguments: Any, **options: Any) -> None:
        if is_scripts(sys._getframe(1)):
            MUTING.release()
        original(*arguments, **options)

    SCRIPT.leave_alone()
    surround_in_class(module.DistributedOptimizer, "__init__", make)


def _torch(module: Any) -> None:
    first_seed.remember()
    survive_lost_output()
    print_warnings()
    logging.getLogger(TORCHRUN).addFilter(lambda _: not has_ended_on_purpose())
    import_module("torch.optim.optimizer").register_optimizer_step_pre_hook(SCRIPT.check_step)
    surround_in_class(module.Optimizer, "__init__", for_script(SCRIPT.make_optimizer))
    exits.noted_codes()


def _loader(module: Any) -> None:
    surround_in_class(module.DataLoader, "__iter__", for_script(SCRIPT.iterate))
    surround_in_class(module.DataLoader, "__init__", for_script(SCRIPT.make_loader))
    surround_in_class(module.DataLoader, "_get_iterator", for_script(SCRIPT.watch))  # a subclass may call only this


def _dataset(module: Any) -> None:
    def random_split(split: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        first_seed.give_unless_seeded()
        return split(*arguments, **options)

    surround_in_class(module, "random_split", random_split)


def _groups(module: Any) -> None:
    surround_in_class(module, "destroy_process_group", for_script(SCRIPT.destroy_group))


def _sampler(module: Any) -> None:
    surround_in_class(module.DistributedSampler, "__iter__", own_order.rotated)


def _transformers(module: Any) -> None:
    def create_accelerator(create: Callable[..., None], trainer: Any) -> None:
        _ours("checks").check_backend("deepspeed", trainer.args.deepspeed, "DEEPSPEED" * bool(trainer.args.deepspeed))
        create(trainer)
        trainer.accelerator.belongs_to_trainer = True

    def train(original: Callable[..., Any], trainer: Any, *arguments: Any, **options: Any) -> Any:
        if not _ours("transformers").is_distributed(trainer):
            _ours("transformers").distribute(trainer, method_of_run())
        return original(trainer, *arguments, **options)

    _around(module.Trainer, "create_accelerator_and_postprocess", create_accelerator)
    _around(module.Trainer, "train", train)


def _accelerate(module: Any) -> None:
    def prepare(original: Callable[..., Any], accelerator: Any, *objects: Any, **options: Any) -> Any:
        if getattr(accelerator, "belongs_to_trainer", False) or hasattr(accelerator, "distsgd"):
            return original(accelerator, *objects, **options)
        return _ours("accelerate").make_elastic(accelerator, _team()).prepare(*objects, **options)

    _around(module.Accelerator, "prepare", prepare)


def _lightning(module: Any) -> None:
    def run(original: Callable[..., Any], trainer: Any, *arguments: Any, **options: Any) -> Any:
        if trainer.state.fn == "fit" and not hasattr(trainer.strategy, "team"):  # `DistributedStrategy` has its own
            _ours("lightning.elastic").attach(trainer, _team())
        return original(trainer, *arguments, **options)

    _around(module.Trainer, "_run", run)


def _deepspeed(module: Any) -> None:
    def refuse(*_: object, **__: object) -> None:
        _ours("checks").check_backend("deepspeed.initialize", ..., "DEEPSPEED")

    _around(module, "initialize", refuse)


ADAPTERS: dict[str, Callable[[Any], None]] = {
    "torch": _after_torch,
    "torch.optim": _torch,
    "torch.distributed.distributed_c10d": _groups,
    "torch.utils.data.dataloader": _loader,
    "torch.utils.data.dataset": _dataset,
    "torch.utils.data.distributed": _sampler,
    "transformers.modeling_utils": lambda _: None,  # it only needs the seed
    "transformers.trainer": _transformers,
    "accelerate.accelerator": _accelerate,
    "lightning.pytorch.trainer.trainer": _lightning,
    "pytorch_lightning.trainer.trainer": _lightning,
    "deepspeed": _deepspeed,
    "distsgd.participant.optimizer": _own_optimizer,
}
