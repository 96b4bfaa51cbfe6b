"""Any method in a loop that uses Hugging Face's Accelerate."""

from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, cast

from accelerate import Accelerator
from torch import nn
from torch.optim import Optimizer

from distsgd.algorithms.worker import Algorithm
from distsgd.errors import ConfigError, require
from distsgd.integrations import checks, one_world, rank_files
from distsgd.integrations.elastic.accelerator import ElasticAccelerator
from distsgd.integrations.elastic.team import Team, is_elastic
from distsgd.integrations.parts import all_averaged, trained_by
from distsgd.own_loop.optimizer import DistributedOptimizer
from distsgd.own_loop.watch import log


def prepare(accelerator: Accelerator, *objects: Any, method: str | Algorithm = "allreduce", **settings: Any) -> Any:
    """Do what `accelerator.prepare` does, and make each optimizer use a method, as `DistributedOptimizer` does.

    >>> model, optimizer, loader = prepare(accelerator, model, optimizer, loader, method="diloco", period=100)

    The optimizer gets `averaged()`, `finish()` and `stats()`. The accelerator's `save_state` and `save_model` then
    save the workers' average, and `load_state` resumes each rank from its own file.
    With `elastic`, pass the training loader too. `distribute` explains `rank`, `workers` and `own_data`.
    """
    usage = 'write prepare(accelerator, model, optimizer, method="diloco")'
    require(isinstance(accelerator, Accelerator), "accelerator", ..., "must be the first argument", usage)
    require(any(isinstance(each, Optimizer) for each in objects), "objects", ..., "hold no optimizer", usage)
    require(not any(isinstance(each, str) for each in objects), "method", ..., "must be given by name", usage)
    if is_elastic(settings):
        return make_elastic(accelerator, method, settings).prepare(*objects)
    checks.check_settings(settings)
    checks.check_accelerator(accelerator, is_elastic=False)

    # A method needs the model on its device, and a scheduler needs the prepared optimizer.
    with one_world.sending_only_differences():
        prepared = {id(each): accelerator.prepare(each) for each in objects if isinstance(each, nn.Module)}
    models = [accelerator.unwrap_model(each) for each in prepared.values()]
    for each in objects:
        if isinstance(each, Optimizer):
            if (model := trained_by(each, models)) is None:
                raise ConfigError("objects", ..., "lack the model that the optimizer trains", usage)
            optimizer = DistributedOptimizer(each, model, method, **settings)
            prepared[id(each)] = outer = accelerator.prepare(optimizer)
            outer.averaged, outer.finish, outer.stats = optimizer.averaged, optimizer.finish, optimizer.stats
    _replace_saving(accelerator)
    return tuple(prepared[id(each)] if id(each) in prepared else accelerator.prepare(each) for each in objects)


def make_elastic(accelerator: Accelerator, method: str | Algorithm, settings: dict[str, Any]) -> ElasticAccelerator:
    """Return the part that prepares from now on. Under `distsgd join`, the accelerator may have one already."""
    team = Team(method, settings)
    checks.check_accelerator(accelerator, is_elastic=True)
    if not hasattr(accelerator, "distsgd"):
        accelerator.distsgd = ElasticAccelerator(accelerator, team, partial(type(accelerator).prepare, accelerator))
        _replace_saving(accelerator)
    accelerator.distsgd.team = team
    return cast("ElasticAccelerator", accelerator.distsgd)


def _replace_saving(accelerator: Accelerator) -> None:
    for call in (save_model, save_state, load_state):
        setattr(accelerator, call.__name__, partial(call, accelerator))


def _averaged(accelerator: Accelerator, call: str) -> Any:
    elastic = getattr(accelerator, "distsgd", None)
    return elastic.averaged() if elastic else all_averaged(_optimizers(accelerator), call=call)


def _is_behind(accelerator: Accelerator) -> bool:
    if is_behind := hasattr(accelerator, "distsgd") and accelerator.distsgd.is_behind:
        log.warning("distsgd: saves nothing for an epoch that the training has already left")
    return is_behind


def save_model(accelerator: Accelerator, *args: Any, **kwargs: Any) -> Any:
    if _is_behind(accelerator):
        return None
    with _averaged(accelerator, "save_model()"):
        return type(accelerator).save_model(accelerator, *args, **kwargs)


def save_state(accelerator: Accelerator, *args: Any, **kwargs: Any) -> Any:
    def save_own(_models: object, _weights: object, folder: str) -> None:
        if optimizers := _optimizers(accelerator):
            accelerator.project_configuration.save_on_each_node |= not one_world.is_shared(Path(folder))
            states, scaler = [each.state_dict() for each in optimizers], accelerator.scaler
            own = {"optimizers": states, "scaler": scaler and scaler.state_dict()}
            position = accelerator.distsgd.position.state_dict() if hasattr(accelerator, "distsgd") else {}
            rank_files.save(optimizers[0], Path(folder), own | position)

    if _is_behind(accelerator):
        accelerator.project_configuration.iteration += 1  # which numbers the folders
        return None
    with _averaged(accelerator, "save_state()"), ExitStack() as stack:
        if accelerator.distributed_type.name == "FSDP":
            for each in accelerator._optimizers:
                stack.enter_context(rank_files.without_the_method(each, is_sharded=True))
        stack.enter_context(accelerator.register_save_state_pre_hook(save_own))
        return type(accelerator).save_state(accelerator, *args, **kwargs)


def load_state(accelerator: Accelerator, input_dir: Any = None, load_kwargs: Any = None, **kwargs: Any) -> None:
    """Accelerate would put the whole optimizer.bin onto every GPU. Here it only maps that file into memory."""
    elastic = getattr(accelerator, "distsgd", None)
    if elastic and accelerator.distributed_type.name == "FSDP":  # such a checkpoint lacks the method's state
        type(accelerator).load_state(accelerator, input_dir, load_kwargs, **kwargs)
        return
    if elastic:
        elastic.start()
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
    if elastic:
        elastic.resume(own.get("batches"))


def _optimizers(accelerator: Accelerator) -> list[DistributedOptimizer]:
    return [each.optimizer for each in accelerator._optimizers if isinstance(each.optimizer, DistributedOptimizer)]
