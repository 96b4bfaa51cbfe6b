"""The versions of each framework that its adapter supports, and the private names that it needs.

tests/examples/test_supported.py fails if an adapter uses a private name that is not listed here.
"""

import re
import sys
from collections.abc import Mapping
from operator import attrgetter
from typing import Any, NamedTuple

from distsgd.errors import ConfigError
from distsgd.own_loop.ranks.watch import log


class Support(NamedTuple):
    """The oldest and the newest version that the tests run, and the names by their path from the framework's object."""

    oldest: tuple[int, int]
    newest: tuple[int, int]
    needed: str
    needed_for_elastic: str


LIGHTNING = Support(
    oldest=(2, 5),
    newest=(2, 6),
    needed="",
    needed_for_elastic="""_run _checkpoint_connector strategy._optimizers fit_loop._data_fetcher
        _logger_connector._first_loop_iter _logger_connector._current_fx
        _logger_connector._callback_metrics _logger_connector._logged_metrics
        fit_loop._combined_loader fit_loop._can_stop_early fit_loop._should_accumulate
        fit_loop.epoch_loop._batches_that_stepped fit_loop.epoch_loop._build_kwargs fit_loop.epoch_loop._results
        fit_loop.epoch_loop.automatic_optimization._training_step fit_loop.epoch_loop.val_loop._evaluation_step""",
)
SUPPORTED: Mapping[str, Support] = {
    "transformers": Support(
        oldest=(4, 57),
        newest=(5, 27),
        needed="_inner_training_loop _save_optimizer_and_scheduler _load_optimizer_and_scheduler _load_best_model",
        needed_for_elastic="""_maybe_log_save_evaluate _save_checkpoint _load_from_checkpoint _save _get_output_dir
            _created_lr_scheduler state.best_global_step""",
    ),
    "accelerate": Support(
        oldest=(1, 10),
        newest=(1, 16),
        needed="_optimizers",
        needed_for_elastic="_models _schedulers _custom_objects",
    ),
    "lightning": LIGHTNING,
    "pytorch_lightning": LIGHTNING,
}


def check(package: str, owner: Any, is_elastic: bool) -> None:
    """Refuse a version that lacks a name. An older one that has all may well work, so it only gets a warning."""
    support = SUPPORTED[package]
    paths = support.needed.split() + support.needed_for_elastic.split() * is_elastic
    if missing := [path for path in paths if not _has(owner, path)]:
        raise unsupported(package, f"lacks {', '.join(missing)}, which distsgd needs")
    if is_older(package, support.oldest):
        log.warning("distsgd: %s", unsupported(package, "is older than the versions that distsgd is tested with"))


def is_older(package: str, version: tuple[int, int]) -> bool:
    return tuple(map(int, re.findall(r"\d+", _version(package))[:2])) < version


def unsupported(package: str, problem: str) -> ConfigError:
    oldest = ".".join(map(str, SUPPORTED[package].oldest))
    major, minor = SUPPORTED[package].newest
    return ConfigError(package, _version(package), problem, f"pip install '{package}>={oldest},<{major}.{minor + 1}'")


def _version(package: str) -> str:
    return str(sys.modules[package].__version__)


def _has(owner: Any, path: str) -> bool:
    try:
        attrgetter(path)(owner)
    except AttributeError:
        return False
    return True
