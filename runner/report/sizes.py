"""Read the option `--size` of figures. This module is quick to import."""

import re

from distsgd.runner.errors import ConfigError


def parse_size(text: str) -> tuple[float, float]:
    """Return the width and the height in inches.

    >>> parse_size("3.3x2.4")
    (3.3, 2.4)
    """
    found = re.fullmatch(r"\s*(\d+\.?\d*)\s*[x×,]\s*(\d+\.?\d*)\s*", text)
    if found is None or not all(1 <= float(each) <= 100 for each in found.groups()):
        raise ConfigError("--size", text, "must be width x height in inches, from 1 to 100, such as 3.3x2.4")
    return float(found[1]), float(found[2])
