"""The configuration: its checks, what follows from it, and the frozen form that every rank reads.

compose (Hydra, launching process only) -> resolve (fill what was left to defaults) -> check -> freeze to config.yaml.
Nothing here imports torch before `resolve` has passed its cheap checks.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from pathlib import Path
from typing import Any

from omegaconf import DictConfig, OmegaConf

from distsgd.runner import corrections, names
from distsgd.runner.build import renamed
from distsgd.runner.errors import ConfigError
from distsgd.runner.schema import Composed, Config, Settings

CHOICES = {
    "device": ("auto", "cpu", "cuda"),
    "backend": ("auto", "gloo", "nccl"),
    "evaluation.batch_norm": ("own", "average", "recalibrate"),
    "evaluation.model": ("auto", "mean", "workers", "centre"),
    "evaluation.own": ("always", "end"),
    "server.placement": ("beside_0", "own"),
    "problem.dtype": ("float32", "float64"),
    "problem.autocast": (None, "bfloat16"),
    "problem.channels_last": (False, True),
    "problem.compile": (False, True),
    "problem.batched": (False, True),
    "algorithm.worker": ("node", "gpu"),
    "algorithm.budget": ("shared", "equal"),
    "algorithm.lr_per": ("global_batch", "worker_batch", "group_batch"),
}
AT_LEAST = {
    "nodes": 1,
    "gpus_per_node": 1,
    "epochs": 1,
    "steps": 1,
    "tokens": 1,
    "evaluation.every_steps": 1,
    "batch_size": 1,
    "seed": 0,
    "threads_per_worker": 1,
    "evaluation.batch_size": 1,
    "server.shards": 1,
    "checkpoint_every": 1,
    "record_every": 1,
    "warmup_iterations": 0,
    "launcher.timeout_s": 1,
    "launcher.threads": 1,
    "launcher.at_once": 1,
    "problem.train_samples": 1,
    "problem.accumulate": 1,
    "cluster.gpus_per_node": 1,
}


def conf_dir() -> Path:
    """The Hydra tree."""
    return Path(__file__).resolve().parents[1] / "conf"


def select(config: Mapping[str, object], key: str) -> Any:
    """The value at a dotted key; None where it is absent."""
    value: Any = config
    for part in key.split("."):
        if not isinstance(value, dict) or part not in value:
            return None
        value = value[part]
    return value


def has(config: Mapping[str, object], key: str) -> bool:
    """Whether a dotted key is there, whatever its value."""
    group, _, name = key.rpartition(".")
    node = select(config, group) if group else config
    return isinstance(node, dict) and name in node


def plain(composed: DictConfig, choices: dict[str, str | None]) -> Composed:
    """Plain containers from what Hydra composed."""
    container = OmegaConf.to_container(composed, resolve=True)
    assert isinstance(container, dict)
    config = Composed({str(key): renamed(value, names.full) for key, value in container.items()})
    config["choices"] = {group: option for group, option in choices.items() if not group.startswith("hydra/")}
    return config


def checked(config: Composed, overrides: Sequence[str] = ()) -> Composed:
    """A composed configuration with what was typed, checked for values that no machine would accept.

    Raises:
        ConfigError: a value outside its range or choices.
    """
    config["typed"] = [override.lstrip("+").partition("=")[0] for override in overrides]  # the keys alone
    for group, option in config.choices.items():
        if ".." in str(option).split("/"):  # the names of some are part of a run's folder
            raise ConfigError(f"{group}={option}: must be below the folder {group}/ of conf or --config-dir")
    if "'_target_'" in config.results_dir:
        raise ConfigError(
            f"results_dir={config.results_dir}: names a folder by all settings of an option; "
            "each method's runs have one of their own below it"
        )
    if not isinstance(config["launcher"], dict) or "kind" not in config["launcher"]:
        name = config.choices.get("launcher")
        raise ConfigError(
            f"launcher={name}: has no kind; a file of your own begins with `defaults: [slurm]`, or [local]"
        )
    for key in ("steps", "tokens"):
        value = config[key]
        if isinstance(value, float) and value.is_integer():
            config[key] = int(value)
    for key, least in AT_LEAST.items():
        value = select(config, key)
        if value is not None and (isinstance(value, bool) or not isinstance(value, int) or value < least):
            raise ConfigError(f"{key}={value}: must be a whole number, {least} or more")
    for key, allowed in CHOICES.items():
        value = select(config, key)
        if value not in allowed and has(config, key):
            raise ConfigError(f"{key}={value}: must be one of {', '.join(map(_as_yaml, allowed))}")
    for key in ("optimizer.lr", "optimizer.reference_lr"):
        value = select(config, key)
        if value is not None and not _is_positive(value):
            raise ConfigError(f"{key}={value}: must be a positive number")
    if not _is_positive(every := config.evaluation.every):
        raise ConfigError(f"evaluation.every={every}: must be a positive number of epochs, 2 or 0.25")
    if float(every).is_integer():
        config["evaluation"]["every"] = int(every)  # 1.0 is the same run as 1
    if wrong_before := corrections.concerning(config):
        config["corrections"] = wrong_before
    return config


def _is_positive(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and 0 < value < 1e6


def _as_yaml(value: str | bool | None) -> str:
    return "null" if value is None else str(value).lower() if isinstance(value, bool) else value


def _function_of(attribute: str) -> Callable[..., Any]:
    return lambda config: attrgetter(attribute)(Config(config))


# Released code calls these attributes of `Config` as functions.
simulated, emulated = _function_of("launcher.simulated"), _function_of("launcher.emulated")
on_slurm, has_cluster = _function_of("launcher.on_slurm"), _function_of("launcher.has_cluster")
timing_only, shares_work, global_batch_size = map(_function_of, ("timing_only", "shares_work", "global_batch_size"))
workers, gpus_per_worker, ranks = map(_function_of, ("workers", "gpus_per_worker", "ranks"))
servers, processes = map(_function_of, ("servers", "processes"))


def time_as_for(config: Settings) -> str | None:
    """What a virtual clock tells the time of, if that is not what is trained: "ResNet-50 on V100"."""
    cost = config.cost
    modelled = cost["message_bytes"] is not None or cost["seconds_per_gradient"] is not None
    return cost["of"] or ("work of a given cost" if modelled else None)


def iterations(config: Settings, per_epoch: int) -> int:
    """Of each worker, in all."""
    config = Settings.of(config)
    return round(config.epochs * per_epoch)


def scaled_lr(config: Config) -> float:
    """The learning rate: as given, or by the linear-scaling rule reference_lr x batch / 256 (Goyal et al. 2017).

    Raises:
        ConfigError: neither lr nor reference_lr is set.
    """
    config = Config.of(config)
    optimizer = config.optimizer
    if optimizer.get("lr") is not None:
        return float(optimizer["lr"])
    if optimizer.get("reference_lr") is None:
        raise ConfigError("optimizer.lr=null: set it, or set optimizer.reference_lr (the rate per 256 samples)")
    return float(optimizer["reference_lr"]) * batch_of_lr(config) / 256


def known_lr(config: Settings) -> float | None:
    """The learning rate of a configuration that need not be resolved; None where it follows from what is left open."""
    config = Settings.of(config)
    optimizer, its = config.optimizer, config
    open_keys = (its["batch_size"], its["gpus_per_node"], optimizer.get("reference_lr"))
    return None if optimizer.get("lr") is None and None in open_keys else scaled_lr(Config(config))


def follows_rule(config: Settings) -> bool:
    """Whether the learning rate is the linear-scaling rule's, filled in or not."""
    optimizer = config.optimizer
    by_rule = Settings(config | {"optimizer": optimizer | {"lr": None}})
    return optimizer.get("lr") in (None, known_lr(by_rule))


def batch_of_lr(config: Config) -> int:
    """Samples that the linear-scaling rule counts: of all workers, or of those with whose mean a step is taken."""
    algorithm = config.algorithm
    groups, S = algorithm.get("groups"), algorithm.get("S") or config.workers // config.nodes
    together = {"worker_batch": 1, "group_batch": config.workers // len(groups) if groups else S}
    return config.global_batch_size * together.get(str(algorithm.get("lr_per")), config.workers) // config.workers


def freeze(config: Config) -> str:
    """The text of config.yaml."""
    return OmegaConf.to_yaml(OmegaConf.create(dict(config)))
