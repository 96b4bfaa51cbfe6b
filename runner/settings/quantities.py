"""Numbers as people write them: 10M, 1.5k, 7B, 100,000."""

import math
import re

EXPONENTS = {"": 0, "k": 3, "m": 6, "g": 9, "b": 9, "t": 12}
QUANTITY = re.compile(
    r"(?P<digits>(\d+|[1-9]\d{0,2}(,\d{3})+)(\.\d*)?|\.\d+)(e(?P<exponent>[+-]?\d+))?\s*(?P<suffix>[kmgbt]?)",
    re.IGNORECASE,
)

SIZE = re.compile(r"(?P<number>[\d.,_]+)\s*((?P<prefix>[kmgt])(?P<binary>i)?b?)?", re.IGNORECASE)


def parse(text: str) -> int | float | None:
    """Return the number that a text stands for, or None. A comma may only separate thousands.

    >>> [parse(text) for text in ("10M", "4.1M", "100,000", "0.5", "2,5G")]
    [10000000, 4100000, 100000, 0.5, None]
    """
    found = QUANTITY.fullmatch(text.strip().replace("_", ""))
    if found is None:
        return None
    exponent = int(found["exponent"] or 0) + EXPONENTS[found["suffix"].lower()]
    value = float(f"{found['digits'].replace(',', '')}e{exponent}")  # 4.1 * 1e6 would not be a whole number
    if not math.isfinite(value):
        return None
    return int(value) if value.is_integer() else value


def parse_bytes(text: str) -> float | None:
    """Return the bytes that a size stands for, or None. A bare number is in gigabytes.

    >>> [parse_bytes(text) for text in ("24", "24GB", "80 g", "500M", "1GiB", "2Mi", "24 Gbit", "7B", "-1")]
    [24000000000.0, 24000000000.0, 80000000000.0, 500000000.0, 1073741824.0, 2097152.0, None, None, None]
    """
    found = SIZE.fullmatch(text.strip())
    number = found and parse(found["number"])
    if found is None or number is None:
        return None
    power = EXPONENTS[(found["prefix"] or "g").lower()] // 3
    return float(number * (1024 if found["binary"] else 1000) ** power)


def without_commas(text: str) -> str | None:
    """Rewrite a number that was typed with commas. Return None for any other text.

    >>> [without_commas(text) for text in ("2,5G", "0,001", "10,000", "1,2,3", "7")]
    ['2.5G', '0.001', '10000', None, None]
    """
    written = text.replace(",", "." if parse(text) is None else "")
    return written if written != text and parse(written) is not None else None
