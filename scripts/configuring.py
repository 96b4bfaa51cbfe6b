"""Configurations for scripts that run parts of the project themselves."""

import tempfile

from distsgd.runner.configuration.resolve import resolve
from distsgd.runner.request.compose import compose
from distsgd.runner.request.request import Request
from distsgd.runner.settings.config import conf_dir
from distsgd.runner.settings.schema import Config


def configure(*arguments: str) -> Config:
    """Return the resolved configuration that `run-experiment` would make from these arguments."""
    with tempfile.TemporaryDirectory() as folder:
        [(config, _)] = compose(Request.of([*arguments, f"results_dir={folder}"]))
        return resolve(config)


def options_of(group: str) -> list[str]:
    """Return the built-in options of a group, such as all methods for "algorithm"."""
    return sorted(path.stem for path in (conf_dir() / group).glob("*.yaml"))
