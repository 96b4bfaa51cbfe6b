"""What each inexact way is worth: the part of the script's steps with which one machine reaches the same loss."""

import csv
import math
from functools import cache
from pathlib import Path

from distsgd.core.choosing import Choice

MEASURED = Path(__file__).with_name("worths.csv")  # scripts/efficiency measures these, to within about 0.05
USUAL_PERIOD = 8
OF_PERIOD = {2: 1.01, 4: 1.005, 8: 1.0, 16: 0.955, 32: 0.89, 64: 0.8}  # guessed factors for local steps, and one
OF_OVERLAP = 0.985  # for each step of their overlap
OF_INT8 = 0.99  # a mean gradient


def worth_of(choice: Choice, machines: int) -> float:
    """It is measured for two and four machines. Each further doubling is taken to cost as much as that one."""
    if not (choice.period or choice.bits):
        return OF_INT8 if choice.compression else 1.0
    two, four = (min(OF_INT8, _best_measured(choice.method, choice.bits or 8, each)) for each in (2, 4))
    worth = two * math.pow(min(1.0, four / two), math.log2(machines) - 1)
    return worth * OF_PERIOD[choice.period or USUAL_PERIOD] * OF_OVERLAP ** (choice.overlap or 0)


@cache
def _best_measured(method: str, bits: int, machines: int) -> float:
    """Return the best worth with at most so many bits. If more bits measure worse, that is noise."""
    rows = csv.DictReader(MEASURED.read_text().splitlines())
    alike = (row for row in rows if row["method"] == method and int(row["machines"]) == machines)
    return max(float(row["worth"]) for row in alike if int(row["bits"]) <= bits)
