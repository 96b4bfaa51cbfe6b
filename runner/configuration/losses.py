"""Check that the method can recover from the planned failures."""

from typing import Any

from distsgd.runner.configuration.factories import methods_in
from distsgd.runner.errors import ConfigError
from distsgd.runner.identity import chosen
from distsgd.runner.schema import Config


def check(config: Config, algorithm: Any, is_compressed: bool) -> None:
    """Refuse lost messages and absent workers if the method or the compression cannot recover from them."""
    config, parts = Config.of(config), [*methods_in(algorithm)]
    name = f"compression={config.choices.get('compression')}" if is_compressed else chosen(config, "algorithm")
    needs_every_message = is_compressed or any(getattr(part, "needs_every_message", False) for part in parts)
    if needs_every_message and config.launcher.simulated:
        lossy = [f"cluster.{link}.loss" for link in ("inter", "intra") if (config.cluster.get(link) or {}).get("loss")]
        lossy += ["failures.plan" for event in config.failures["plan"] if {"loss", "dies_at_s"} & {*event}]
        if lossy:
            raise ConfigError(lossy[0], ..., f"{name} needs every message", "leave it out, or pause workers instead")
    if config.failures["collective"] != "continue":
        return
    if not is_compressed and gossips(algorithm):
        config["gossips"] = True
    elif is_compressed or not goes_on(algorithm):
        detail = " with these settings" if getattr(type(parts[0]), "goes_on", False) and not is_compressed else ""
        remedy = (
            "use a method that only averages (allreduce, local_sgd, diloco) or only gossips (sgp, dpsgd, noloco), "
            "or set goes_on = True in your own class"
        )
        raise ConfigError("failures.collective", "continue", f"{name} cannot do without a worker{detail}", remedy)


def gossips(algorithm: Any) -> bool:
    """Return whether a method only talks to neighbours, and can lose one."""
    parts = [*methods_in(algorithm)]
    return _declares(algorithm, "gossips") and all(
        _declares(each, "gossips") or not getattr(each, "sends", True) for each in parts
    )


def goes_on(algorithm: Any) -> bool:
    """Return whether a method only takes means, and can leave out a worker."""
    return all(_declares(part, "goes_on") for part in methods_in(algorithm))


def _declares(method: object, attribute: str) -> bool:
    """A user's subclass must set the attribute again, because it may send more than its base class."""
    is_declared = type(method).__module__.startswith("distsgd.") or attribute in vars(type(method))
    return is_declared and bool(getattr(method, attribute, False))
