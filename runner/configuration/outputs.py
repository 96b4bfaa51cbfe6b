"""Checks what a run writes besides its records: the trained model, and the copies for trackers."""

from importlib.util import find_spec

from distsgd.runner.errors import ConfigError, require
from distsgd.runner.settings.config import select
from distsgd.runner.settings.schema import Config


def resolve_saving(config: Config) -> None:
    is_possible = not (config.save_model and config.timing_only)
    require(is_possible, "save_model", True, "problem=none trains no model", "leave one of them out")
    if config.save_model is None:
        config["save_model"] = not config.launcher.simulated


def check_trackers(config: Config) -> None:
    for name in config.trackers:
        spec = find_spec(name)
        if spec is None or spec.origin is None:  # a folder of logs, such as ./wandb, has no origin
            key = "recording.tracker" if select(config, "recording.tracker") == name else "tensorboard"
            raise ConfigError(key, select(config, key), "is not installed", f"pip install 'distsgd[{name}]'")
