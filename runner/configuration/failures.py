"""Check that the method can recover from the planned failures."""

from typing import Any

from distsgd.core.survival import check_survives, check_workers, goes_on, gossips, methods_in
from distsgd.runner.errors import ConfigError
from distsgd.runner.settings.identity import chosen
from distsgd.runner.settings.schema import Config

__all__ = ["check", "goes_on", "gossips"]


def check(config: Config, algorithm: Any, is_compressed: bool) -> None:
    """Refuse lost messages and absent workers if the method or the compression cannot recover from them."""
    name, continues = chosen(config, "algorithm"), config.failures["collective"] == "continue"
    if continues:
        check_survives(algorithm, is_compressed, f"algorithm={name}", "failures.collective", "continue")
        if not config.launcher.simulated:
            check_workers("nodes", config.nodes, config.workers, "use fewer, or algorithm.worker=node")
        if gossips(algorithm):
            config["gossips"] = True
    needs_every_message = any(getattr(part, "needs_every_message", False) for part in methods_in(algorithm))
    if not config.launcher.simulated or not (is_compressed or needs_every_message):
        return
    name = f"compression={config.choices.get('compression')}" if is_compressed else name
    lossy = [f"cluster.{link}.loss" for link in ("inter", "intra") if (config.cluster.get(link) or {}).get("loss")]
    if lossy := lossy + ["failures.plan" for event in config.failures["plan"] if "loss" in event]:
        raise ConfigError(lossy[0], ..., f"{name} needs every message", "leave it out, or pause workers instead")
    if not continues and any("dies_at_s" in event for event in config.failures["plan"]):
        remedy = "add failures.collective=continue" if goes_on(algorithm) else "leave it out"
        raise ConfigError("failures.plan", ..., f"{name} needs every message", f"{remedy}, or pause workers instead")
