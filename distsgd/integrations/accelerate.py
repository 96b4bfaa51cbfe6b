"""Any method in a loop that uses Hugging Face's Accelerate."""

from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from accelerate import Accelerator
from torch import nn
from torch.optim import Optimizer

from distsgd.algorithms.worker import Algorithm
from distsgd.errors import ConfigError, require
from distsgd.integrations import checks, rank_files
from distsgd.integrations.parts import all_averaged, trained_by
from distsgd.own_loop.optimizer import DistributedOptimizer


def prepare(accelerator: Accelerator, *objects: Any, method: str | Algorithm = "allreduce", **settings: Any) -> Any:
    """Do what `accelerator.prepare` does, and make each optimizer use a method, as `DistributedOptimizer` does.

    >>> model, optimizer, loader = prepare(accelerator, model, optimizer, loader, method="diloco", period=100)

    The optimizer gets `averaged()`, `finish()` and `stats()`. The accelerator's `save_state` and `save_model` then
    save the workers' average, and `load_state` resumes each rank from its own file.
    """
    usage = 'write prepare(accelerator, model, optimizer, method="diloco")'
    require(isinstance(accelerator, Accelerator), "accelerator", ..., "must be the first argument", usage)
    require(any(isinstance(each, Optimizer) for each in objects), "objects", ..., "hold no optimizer", usage)
    require(not any(isinstance(each, str) for each in objects), "method", ..., "must be given by name", usage)
    checks.check_settings(settings)
    checks.check_backend("distributed_type", accelerator.distributed_type.name, accelerator.distributed_type.name)

    # A method needs the model on its device, and a scheduler needs the prepared optimizer.
    prepared = {id(each): accelerator.prepare(each) for each in objects if isinstance(each, nn.Module)}
    models = [accelerator.unwrap_model(each) for each in prepared.values()]
    for each in objects:
        if isinstance(each, Optimizer):
            if (model := trained_by(each, models)) is None:
                raise ConfigError("objects", ..., "lack the model that the optimizer trains", usage)
            optimizer = DistributedOptimizer(each, model, method, **settings)
            prepared[id(each)] = outer = accelerator.prepare(optimizer)
            outer.averaged, outer.finish, outer.stats = optimizer.averaged, optimizer.finish, optimizer.stats
    for call in (save_model, save_state, load_state):
        setattr(accelerator, call.__name__, partial(call, accelerator))
    return tuple(prepared[id(each)] if id(each) in prepared else accelerator.prepare(each) for each in objects)


def save_model(accelerator: Accelerator, *args: Any, **kwargs: Any) -> Any:
    with all_averaged(_optimizers(accelerator), call="save_model()"):
        return type(accelerator).save_model(accelerator, *args, **kwargs)


def save_state(accelerator: Accelerator, *args: Any, **kwargs: Any) -> Any:
    def save_own(_models: object, _weights: object, folder: str) -> None:
        if optimizers := _optimizers(accelerator):
            states, scaler = [each.state_dict() for each in optimizers], accelerator.scaler
            rank_files.save(
                optimizers[0], Path(folder), {"optimizers": states, "scaler": scaler and scaler.state_dict()}
            )

    averaged = all_averaged(_optimizers(accelerator), call="save_state()")
    with averaged, accelerator.register_save_state_pre_hook(save_own):
        return type(accelerator).save_state(accelerator, *args, **kwargs)


def load_state(accelerator: Accelerator, input_dir: Any = None, load_kwargs: Any = None, **kwargs: Any) -> None:
    """Accelerate would put the whole optimizer.bin onto every GPU. Here it only maps that file into memory."""
    optimizers, own = _optimizers(accelerator), rank_files.State()

    def load_own(_models: object, folder: str) -> None:
        own.update(rank_files.load(optimizers[0], Path(folder)) if optimizers else {})

    def choose(optimizer: Any, shared: rank_files.State) -> Any:
        if own and optimizer in optimizers:
            return own["optimizers"][optimizers.index(optimizer)]
        return rank_files.own_part(shared, accelerator.process_index)

    with ExitStack() as hooks:
        hooks.enter_context(accelerator.register_load_state_pre_hook(load_own))
        for each in accelerator._optimizers:
            hooks.enter_context(each.optimizer.register_load_state_dict_pre_hook(choose, prepend=True))
        mapped = {"mmap": True} | (load_kwargs or {})
        type(accelerator).load_state(accelerator, input_dir, mapped, **kwargs | {"map_location": "cpu"})
    if own.get("scaler") and accelerator.scaler:  # each worker has its own overflows
        accelerator.scaler.load_state_dict(own["scaler"])


def _optimizers(accelerator: Accelerator) -> list[DistributedOptimizer]:
    return [each.optimizer for each in accelerator._optimizers if isinstance(each.optimizer, DistributedOptimizer)]
