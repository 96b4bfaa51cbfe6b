"""`prepare`: puts a method into the optimizers of a loop that uses Accelerate."""

from typing import Any, cast

from accelerate import Accelerator
from torch import nn
from torch.optim import Optimizer

from distsgd.algorithms.worker import Algorithm
from distsgd.errors import ConfigError, require
from distsgd.integrations import checks, one_world, supported
from distsgd.integrations.accelerate.elastic import ElasticAccelerator
from distsgd.integrations.accelerate.saving import replace_saving
from distsgd.integrations.elastic.team import Team, team_for
from distsgd.integrations.parts import trained_by
from distsgd.participant.optimizer import DistributedOptimizer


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
    if team := team_for(method, settings):
        return make_elastic(accelerator, team).prepare(*objects)
    supported.check("accelerate", accelerator, is_elastic=False)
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
    replace_saving(accelerator)
    return tuple(prepared[id(each)] if id(each) in prepared else accelerator.prepare(each) for each in objects)


def make_elastic(accelerator: Accelerator, team: Team) -> ElasticAccelerator:
    """Return the part that prepares from now on. Under `distsgd join`, the accelerator may have one already."""
    supported.check("accelerate", accelerator, is_elastic=True)
    checks.check_accelerator(accelerator, is_elastic=True)
    if not hasattr(accelerator, "distsgd"):
        accelerator.distsgd = ElasticAccelerator(accelerator, team)
        replace_saving(accelerator)
    accelerator.distsgd.team = team
    return cast("ElasticAccelerator", accelerator.distsgd)
