"""Watches the globals of a user's code. Runs may share a process, and threads a run, only while those stay the same."""

from collections.abc import Callable

from distsgd.core.conf import names
from distsgd.core.conf.build import targets
from distsgd.runner.configuration.code_fingerprint import own_targets
from distsgd.runner.configuration.hidden_state import changed, state_in
from distsgd.runner.problems.randomness import states_of_generators
from distsgd.runner.settings.identity import active_groups
from distsgd.runner.settings.schema import Config

IN_THREADS = ("optimizer", "schedule")  # a model or dataset that changes its globals is refused before the launch


class SharedStateError(Exception):
    """The user's code has changed a value that others may read. The message names it."""


def watch(config: Config, trainings: int) -> Callable[[], None]:
    """Return a check that raises a `SharedStateError` once the code has changed what its trainings or threads share.

    Call this before the code is imported, because it may draw from the first run's seed then.
    """
    groups = active_groups(config) if trainings > 1 else IN_THREADS if config.launcher.threads != 1 else ()
    named = map(names.full, targets([config.get(group) for group in groups]))
    if not (config.code and (own := sorted(own_targets(config).intersection(named)))):
        return lambda: None
    generators = states_of_generators()
    parts = {target: names.load(target) for target in own}
    if generators != states_of_generators():
        raise SharedStateError("a global random generator")
    before = state_in(parts)

    def check() -> None:
        if path := changed(before, state_in(parts)):
            raise SharedStateError(path)

    return check
