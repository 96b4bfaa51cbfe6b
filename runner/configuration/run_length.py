"""How long a run is, how far apart its evaluations are, and how long its warm-up: in epochs, whatever was typed."""

from __future__ import annotations

from collections.abc import Collection

from distsgd.runner import config as configs
from distsgd.runner.errors import ConfigError
from distsgd.runner.schema import Config

IN_STEPS = {"evaluation.every": "evaluation.every_steps", "schedule.warmup_epochs": "schedule.warmup_steps"}


def choose(config: Config, typed: Collection[str]) -> None:
    """Let what was typed take the place of a preset's `steps` or `tokens`.

    Raises:
        ConfigError: two settings say the same thing.
    """
    lengths = {"epochs": config.epochs, "steps": config.steps, "tokens": config.tokens}
    given = [key for key in lengths if key in typed and lengths[key] is not None]
    given = given or [key for key in ("steps", "tokens") if lengths[key] is not None]
    if len(given) > 1:
        told = " and ".join(f"{key}={lengths[key]}" for key in given)
        raise ConfigError(f"{told}: each says how long a run is; keep one of them")
    if "steps" not in given:
        config["steps"] = None
    if "tokens" not in given:
        config["tokens"] = None
    for key, in_steps in IN_STEPS.items():
        if key in typed and in_steps in typed and configs.select(config, in_steps) is not None:
            raise ConfigError(f"{key} and {in_steps}: say the same thing; keep one of them")


def resolve(config: Config, per_epoch: int) -> None:
    """Say it in epochs, of so many iterations each."""
    steps, schedule = config.steps, config.schedule
    if config.tokens is not None:
        if "tokens_per_sample" not in config:
            raise ConfigError(f"tokens={config.tokens}: is for text; use steps or epochs")
        steps = max(1, config.tokens // (config.global_batch_size * config.tokens_per_sample))
    if steps is not None:
        config["epochs"] = steps / per_epoch
        warmup_steps = schedule.get("warmup_steps")
        if warmup_steps is not None and warmup_steps >= steps:
            raise ConfigError(f"schedule.warmup_steps={warmup_steps}: the run has {steps} steps; use fewer")
        # An epoch, which is the default, is for runs of several.
        longest = config.epochs / 10 if warmup_steps is None else config.epochs
        if schedule.get("warmup_epochs", 0) > longest and "schedule.warmup_epochs" not in config.typed:
            schedule["warmup_epochs"] = config.epochs / 10
    if config.evaluation.every_steps is not None:
        config["evaluation"]["every"] = config.evaluation.every_steps / per_epoch
