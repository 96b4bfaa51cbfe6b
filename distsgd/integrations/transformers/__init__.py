"""Any method under Hugging Face's `Trainer`, or one of its subclasses."""

from typing import Any

from transformers import Trainer

from distsgd.algorithms.worker import Algorithm
from distsgd.errors import require
from distsgd.integrations import checks, supported
from distsgd.integrations.elastic.team import team_for
from distsgd.integrations.transformers.distribution import Distribution
from distsgd.integrations.transformers.elastic import ElasticTrainer
from distsgd.integrations.transformers.one_world import OneWorldTrainer

__all__ = ["Distribution", "distribute", "is_distributed"]


def distribute(trainer: Trainer, method: str | Algorithm = "allreduce", **settings: Any) -> Distribution:
    """Make a trainer use a method. The arguments are those of `DistributedOptimizer`.

    >>> distribute(trainer, "diloco", period=100)

    The trainer then evaluates and saves the workers' average, and `train()` leaves it in the model.
    With `elastic`, each machine starts the script by itself, and `rank` and `workers` count machines.
    The data is then shared out among them, unless each has its `own_data=True`.
    """
    require(isinstance(trainer, Trainer), "trainer", type(trainer).__name__, "must be a transformers.Trainer")
    remedy = "call distribute() once for each trainer"
    require(not is_distributed(trainer), "trainer", ..., "is already distributed", remedy)
    team = team_for(method, settings)
    supported.check("transformers", trainer, is_elastic=team is not None)
    for key in ("deepspeed",) if team else ("deepspeed", "fsdp"):
        if value := getattr(trainer.args, key):
            checks.check_backend(key, value, key.upper())
    checks.check_accelerator(trainer.accelerator, team is not None)
    return ElasticTrainer(trainer, team) if team else OneWorldTrainer(trainer, method, settings)


def is_distributed(trainer: Trainer) -> bool:
    return any(isinstance(each, Distribution) for each in trainer.callback_handler.callbacks)
