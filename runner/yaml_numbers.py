"""What counts as a number in the configuration, in YAML files and on the command line.

YAML 1.1 takes 12:00:00 for 43200 (as a time limit, 30 days), an account 0123 for 83 and a project 2024_123 for
2024123, but 1e-4 for text. Nobody means that: here it is as in YAML 1.2.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from distsgd.runner import names, quantities

if TYPE_CHECKING:
    from omegaconf import DictConfig

WHOLE = re.compile(r"[-+]?(?:0|[1-9][0-9]*|[1-9][0-9]{0,2}(?:_[0-9]{3})+|0x[0-9a-fA-F]+)$")
DECIMAL = re.compile(
    r"[-+]?(?:(?:[0-9][0-9_]*)?\.[0-9]+|[0-9][0-9_]*\.)(?:[eE][-+]?[0-9]+)?$"
    r"|[-+]?[0-9][0-9_]*[eE][-+]?[0-9]+$|[-+]?\.(?:inf|Inf|INF)$|\.(?:nan|NaN|NAN)$"
)
TYPED = re.compile(r"\+{0,2}([\w.]+)=([0-9]+(?:_[0-9]+)+)")
NAMES = ("root", "trace", "trace_sha256", "of")
"""Keys whose values are names, also those that look like numbers."""
COUNTS = re.compile(r"(\w+_)?(steps|iterations|tokens|samples|period|tau|interval)|\w+_every|T|T_local|K[12]")
"""Keys that count steps, tokens or samples, and take 10k or 1.5M. Sizes do not: a batch of 8k usually means 8,192."""
GROUPS_OF_NUMBERS = {
    *("algorithm", "topology", "dataset", "sampling", "model", "problem", "optimizer", "schedule", "compression"),
    *("cluster", "cost", "failures", "evaluation"),
}
CHECKED = (names.PACKAGE, "torch", "torchvision")
"""Packages whose functions say what their settings are."""


def put_back(config: DictConfig, overrides: Iterable[str]) -> None:
    """Set what was typed where Hydra has taken 2024_123 for a number: it knows none of the others for one."""
    from omegaconf import OmegaConf

    for override in overrides:
        typed = TYPED.fullmatch(override)
        if typed is not None and not WHOLE.match(typed[2]):
            OmegaConf.update(config, typed[1], typed[2], merge=False)


def without_quotes(config: DictConfig) -> None:
    """Turn text into the number that it stands for: a quoted "0.1", or a count such as 10M.

    It stays text where it may be a name, and in what code of one's own is given.
    """
    from omegaconf import OmegaConf

    plain = OmegaConf.to_container(config, resolve=False)
    assert isinstance(plain, dict)
    for key in map(str, plain):
        if (key in GROUPS_OF_NUMBERS or COUNTS.fullmatch(key)) and (read := _read(plain[key], key)) != plain[key]:
            OmegaConf.update(config, key, read, merge=key == "evaluation")  # a dict cannot replace a typed node


def _read(value: Any, key: str = "") -> Any:
    if isinstance(value, dict):
        own = names.full(str(value.get("_target_", names.PACKAGE))).partition(".")[0] not in CHECKED
        return value if own else {_read(name): _read(each, str(name)) for name, each in value.items()}
    if isinstance(value, list):
        return [_read(each) for each in value]
    if not isinstance(value, str) or key in NAMES:
        return value
    if WHOLE.match(value):
        return int(value, 0)
    if COUNTS.fullmatch(key) and (count := quantities.parse(value)) is not None:
        return count
    if DECIMAL.match(value) and value.lower() != ".nan":  # as text, .nan fails the type check of its key
        return float(value.lower().replace("_", "").replace(".inf", "inf"))
    return value
