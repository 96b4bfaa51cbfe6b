"""The letters that papers use for the settings of their methods: DiLoCo's H is `algorithm.period`.

A letter means different things in different papers, so each built-in class has its own.
"""

from __future__ import annotations

from distsgd.runner import names
from distsgd.runner.schema import Node

_DILOCO = {"H": "period", "mu": "outer_momentum"}
_LSGD = {"tau_G": "global_tau", "lambda": "local_pull", "lambda_G": "global_pull"}
BY_CLASS = {
    "AsyncLocalSGD": _DILOCO | {"c": "early"},
    "AsyncLSGD": _LSGD,
    "BMUF": {"H": "period", "eta": "block_momentum", "zeta": "block_lr"},
    "Choco": {"gamma": "consensus"},
    "DeMo": {"k": "kept", "s": "chunk"},
    "DiLoCo": _DILOCO,
    "EagerDiLoCo": _DILOCO,
    "GossipPGA": {"H": "period"},
    "GossipPull": {"R": "rounds"},
    "LocalSGD": {"H": "period", "K": "period", "tau": "period"},
    "LSGD": _LSGD,
    "NoLoCo": _DILOCO | {"alpha": "outer_momentum", "beta": "outer_lr"},
    "QSR": {"H": "period", "H0": "period", "alpha": "growth"},
    "SASGD": {"lr_p": "global_rate", "lr_s": "local_rate"},
    "SGP": {"tau": "overlap"},
    "SlowMo": {"H": "period", "tau": "period", "alpha": "slow_lr", "beta": "slow_momentum"},
    "StreamingDiLoCo": _DILOCO | {"P": "fragments", "tau": "overlap", "alpha": "keep"},
}
ALL = {letter for letters in BY_CLASS.values() for letter in letters}
SYNONYMS = {
    "the steps between communications": ("period", "H", "K", "T", "tau", "K1", "K2", "comm_interval", "n_push"),
    "the method's momentum": ("mu", "outer_momentum", "slow_momentum", "block_momentum", "delta"),
}
"""Names that different methods use for the same thing. They are only suggested: DiLoCo's T counts outer steps."""


def key_for(letter: str, method: Node, path: str) -> str | None:
    """The full key that a letter stands for in the built-in method at `path`, or else in a method inside it."""
    module, _, name = names.full(str(method.get("_target_"))).rpartition(".")
    if letter in method or not module.startswith(f"{names.PACKAGE}.algorithms"):
        return None
    if (key := BY_CLASS.get(name, {}).get(letter)) in method:
        return f"{path}.{key}"
    inner = {key_for(letter, part, f"{path}.{key}") for key, part in method.items() if isinstance(part, dict)} - {None}
    return inner.pop() if len(inner) == 1 else None


def advice(name: str, method: Node, path: str) -> str | None:
    """What to type for a name that is no key of the method at `path`, if some paper uses that name."""
    if key := key_for(name, method, path):
        return f"write {key}"
    for meaning, synonyms in SYNONYMS.items():
        if name in synonyms and (keys := [f"{path}.{key}" for key in synonyms if key in method]):
            return f"for {meaning}, write {' or '.join(keys)}"
    return None
