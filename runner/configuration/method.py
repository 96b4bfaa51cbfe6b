"""What kind of method a configuration has, and what follows from that for the rest of it."""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING

from distsgd.runner import names
from distsgd.runner.build import locate
from distsgd.runner.configuration import losses
from distsgd.runner.configuration.compressing import make_compression
from distsgd.runner.configuration.factories import make_algorithm, methods_in
from distsgd.runner.errors import ConfigError
from distsgd.runner.identity import chosen, later, ledger
from distsgd.runner.schema import Config

if TYPE_CHECKING:
    from distsgd.algorithms.worker import Algorithm


def resolve(config: Config) -> None:
    """What kind of method this is, and what follows from that."""
    _drop_defaults_of_other_parts(config)
    algorithm, name = make_algorithm(config), chosen(config, "algorithm")
    is_compressed = make_compression(config, algorithm) is not None
    _check_optimizer(config, algorithm)
    losses.check(config, algorithm, is_compressed)
    config["asynchronous"] = not getattr(algorithm, "synchronous", True)
    serves = hasattr(algorithm, "serve")
    config["servers"] = config.server.shards if serves else 0
    if not serves and config.server.shards > 1:
        raise ConfigError(f"server.shards={config.server.shards}: {name} has no parameter server; leave it out")
    if not serves and config.server.placement != "beside_0":
        raise ConfigError(f"server.placement={config.server.placement}: {name} has no parameter server; leave it out")
    has_centre = serves or hasattr(algorithm, "centre")
    if not has_centre and config.evaluation.model == "centre":
        raise ConfigError(f"evaluation.model=centre: {name} has no centre; use mean or auto")
    asked = config.evaluation.model
    if asked == "workers" and config.evaluation.own != "always":
        raise ConfigError("evaluation.own=end: evaluation.model=workers shows their own models each time; use always")
    config["evaluated_model"] = asked if asked != "auto" else "centre" if has_centre else "mean"
    if not config.asynchronous and config.shares_work:
        raise ConfigError(
            f"algorithm.budget=shared: {name} is synchronous, its workers take equally many steps; leave it out"
        )
    if config.asynchronous and config.backend == "nccl":
        raise ConfigError(
            f"backend=nccl: {name} is asynchronous, and NCCL can neither receive from any sender nor serve two threads "
            "of a process; leave it out, and messages are staged through the host with gloo"
        )
    if config.shares_work and config.sampling["_target_"] != "distsgd.runner.data.sampling.GlobalBatches":
        raise ConfigError(
            f"sampling={config.choices['sampling']}: gives each worker samples of its own, which "
            f"algorithm.budget=shared (the default of {name}) hands around; add algorithm.budget=equal"
        )
    check = getattr(algorithm, "check", None)
    if check is not None:
        try:
            check(config.workers)
        except ValueError as error:
            raise ConfigError(str(error)) from error


def _drop_defaults_of_other_parts(config: Config) -> None:
    """Drop defaults that another class in a part of a method does not know: `algorithm.base._target_=...SGP`."""
    node, option = config.algorithm, config.choices["algorithm"]
    defaults = later("algorithm") | ledger().get(f"algorithm/{option}", {})
    for key, default in defaults.items():
        part, _, name = key.rpartition(".")
        inner = node.get(part)
        if not isinstance(inner, dict) or name == "_target_" or inner.get(name, ...) != default:
            continue
        if names.short(str(inner.get("_target_"))) == defaults.get(f"{part}._target_"):
            continue  # it is the part that has them
        parameters = inspect.signature(locate(inner.get("_target_"), f"algorithm.{part}")).parameters
        is_known = name in parameters or any(each.kind is each.VAR_KEYWORD for each in parameters.values())
        if not is_known and f"algorithm.{key}" not in config.typed:
            del inner[name]


def _check_optimizer(config: Config, algorithm: Algorithm) -> None:
    """Refuse what a method's own steps leave no room for."""
    optimizer = config.optimizer
    steps = {getattr(each, "optimizer_steps", "any") for each in methods_in(algorithm)} - {"any"}
    if not steps:
        return
    name, option = chosen(config, "algorithm"), config.choices["optimizer"]
    plain = "signed_sgd" if "signs" in steps else "plain_sgd"
    if optimizer.get("momentum") or "betas" in optimizer:
        typed, instead = f"optimizer={option}", f"use optimizer={plain}"
        if option == plain:
            typed, instead = f"optimizer.momentum={optimizer['momentum']}", "leave it out"
        raise ConfigError(f"{typed}: {name} has a momentum of its own, and takes plain steps; {instead}")
    if "signs" in steps and optimizer.get("clip_norm") is not None:
        raise ConfigError(
            f"optimizer.clip_norm={optimizer['clip_norm']}: {name} takes steps of signs, which are as long with any "
            "gradient; leave it out"
        )
