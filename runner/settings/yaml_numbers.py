"""Decide what is a number, in YAML files and on the command line.

YAML 1.1 reads the time limit 12:00:00 as 43200, the account 0123 as 83, the project 2024_123 as 2024123, and 1e-4 as
text. Nobody means that, so distsgd follows YAML 1.2.
"""

import re
from collections.abc import Iterable
from typing import Any

from omegaconf import DictConfig, OmegaConf

from distsgd.core.conf import names
from distsgd.core.conf.yaml_files import DECIMAL, WHOLE
from distsgd.runner.settings import quantities

TYPED = re.compile(r"\+{0,2}([\w.]+)=([0-9]+(?:_[0-9]+)+)")
NAMES = ("root", "trace", "trace_sha256", "of")
"""Keys whose values are names, even if they look like numbers."""
COUNTS = re.compile(r"(\w+_)?(steps|iterations|tokens|samples|period|tau|interval)|\w+_every|T|T_local|K[12]")
"""Keys that count steps, tokens or samples, and take 10k or 1.5M. Sizes do not: a batch of 8k usually means 8,192."""
GROUPS_OF_NUMBERS = {
    *("algorithm", "topology", "dataset", "sampling", "model", "problem", "optimizer", "schedule", "compression"),
    *("cluster", "cost", "failures", "evaluation"),
}
CHECKED = (names.PACKAGE, "torch", "torchvision")
"""Packages whose settings are converted. Other code may want a number as text."""


def put_back(config: DictConfig, overrides: Iterable[str]) -> None:
    """Restore typed names such as 2024_123, which Hydra has read as numbers."""
    for override in overrides:
        typed = TYPED.fullmatch(override)
        if typed is not None and not WHOLE.match(typed[2]):
            OmegaConf.update(config, typed[1], typed[2], merge=False)


def without_quotes(config: DictConfig) -> None:
    """Convert a quoted "0.1" or a count such as 10M to a number, except in names and in a user's own classes."""
    plain: Any = OmegaConf.to_container(config, resolve=False)
    for key in map(str, plain):
        if (key in GROUPS_OF_NUMBERS or COUNTS.fullmatch(key)) and (read := _convert(plain[key], key)) != plain[key]:
            OmegaConf.update(config, key, read, merge=key == "evaluation")  # a dict cannot replace a typed node


def _convert(value: Any, key: str = "") -> Any:
    if isinstance(value, dict):
        own = names.full(str(value.get("_target_", names.PACKAGE))).partition(".")[0] not in CHECKED
        return value if own else {_convert(name): _convert(each, str(name)) for name, each in value.items()}
    if isinstance(value, list):
        return [_convert(each) for each in value]
    if not isinstance(value, str) or key in NAMES:
        return value
    if WHOLE.match(value):
        return int(value, 0)
    if COUNTS.fullmatch(key) and (count := quantities.parse(value)) is not None:
        return count
    if DECIMAL.match(value) and value.lower() != ".nan":  # as text, .nan fails the type check of its key
        return float(value.lower().replace("_", "").replace(".inf", "inf"))
    return value
