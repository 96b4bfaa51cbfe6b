"""Clusters that lose messages or workers, and methods that cannot do without."""

from __future__ import annotations

from typing import TYPE_CHECKING

from distsgd.runner.configuration.factories import methods_in
from distsgd.runner.errors import ConfigError
from distsgd.runner.identity import chosen
from distsgd.runner.schema import Config

if TYPE_CHECKING:
    from distsgd.algorithms.worker import Algorithm


def check(config: Config, algorithm: Algorithm, is_compressed: bool) -> None:
    """
    Raises:
        ConfigError: something may be lost that nothing would make up for.
    """
    _check_losses(config, algorithm, is_compressed)
    _check_absences(config, algorithm, is_compressed)


def _check_absences(config: Config, algorithm: Algorithm, is_compressed: bool) -> None:
    """Refuse to go on without workers that are away where a method does more than average what is there."""
    if not config.launcher.has_cluster or config.failures["collective"] != "continue":
        return
    if is_compressed or not _goes_on(algorithm):
        who = f"compression={config.choices.get('compression')}" if is_compressed else chosen(config, "algorithm")
        settings = " with these settings" if getattr(type(algorithm), "goes_on", False) and not is_compressed else ""
        raise ConfigError(
            f"failures.collective=continue: {who} cannot do without a worker{settings}; it is for methods that take "
            "plain means, such as allreduce, local_sgd and diloco, and for one of your own whose class says goes_on = "
            "True. Gossip goes on by itself: leave it out there"
        )


def _goes_on(algorithm: Algorithm) -> bool:
    """Whether it says so. One that users derive from ours has to say it again: it may send what its base does not."""
    for each in methods_in(algorithm):
        speaks_for_itself = type(each).__module__.startswith("distsgd.") or "goes_on" in vars(type(each))
        if not (speaks_for_itself and getattr(each, "goes_on", False)):
            return False
    return True


def _check_losses(config: Config, algorithm: Algorithm, is_compressed: bool) -> None:
    """Refuse links that lose messages, and workers that die, where nothing would make up for it."""
    needs_all = is_compressed or any(getattr(each, "needs_every_message", False) for each in methods_in(algorithm))
    if not needs_all or not config.launcher.simulated:
        return
    losing = [f"cluster.{link}.loss" for link in ("inter", "intra") if (config.cluster.get(link) or {}).get("loss")]
    losing += ["failures.plan" for event in config.failures["plan"] if {"loss", "dies_at_s"} & {*event}]
    if losing:
        who = f"compression={config.choices.get('compression')}" if is_compressed else chosen(config, "algorithm")
        raise ConfigError(f"{losing[0]}: {who} needs every message; leave one of them out, or pause workers instead")
