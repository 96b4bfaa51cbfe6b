"""Which values a method allows. Its own checks say so, and a search skips the others."""

import copy
from collections.abc import Mapping

from distsgd.core.conf.build import as_config_error
from distsgd.runner.configuration.method import resolve_method
from distsgd.runner.configuration.resolve import check_optimizer, steps_of
from distsgd.runner.errors import ConfigError
from distsgd.runner.settings.config import RATES, select
from distsgd.runner.settings.schema import Config


def refusal_of(config: Config, values: Mapping[str, float]) -> ConfigError | None:
    """Return why a run's method, compression or optimizer refuses these values, or None if none does."""
    if not (keys := [key for key in values if key not in RATES]):
        return None
    changed = copy.deepcopy(config)
    for key in keys:
        path, _, name = key.rpartition(".")
        select(changed, path)[name] = values[key]
    try:
        resolve_method(changed)
        if any(key.startswith("optimizer.") for key in keys):
            check_optimizer(changed, round(steps_of(config) / config.epochs))
    except (ConfigError, AssertionError) as error:
        return as_config_error(error, keys[0])
    return None
