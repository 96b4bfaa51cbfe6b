"""Finds the losses and scores in what a program prints and logs, and what distsgd says about them. It reads no files.

Only numbers with a name of `MEASURE` count, so times, speeds and paths do not.
"""

import csv
import re
from collections import defaultdict
from dataclasses import dataclass, field

MEASURE = re.compile(
    r"(?<![a-z])(loss|acc|accuracy|top\d|score|f1|precision|recall|map50|wer|perplexity|entropy|grad_norm|tokens)"
    r"(?![a-z]|_per_)",
    re.IGNORECASE,
)
NUMBER = r"-?(?:\d+\.?\d*(?:e[-+]?\d+)?|nan\b|inf\b)"
NAMED_NUMBER = re.compile(  # such as "val loss 2.3", "'loss': '2.3'", or "Acc@1 50.0 (43.7)" with a running mean
    rf"((?:train |val |test )?[A-Za-z][\w@/]*)['\"]?[:= ] *['\"]?({NUMBER})(?: +\( *({NUMBER})\))?"
)
PROGRESS_BAR = re.compile(r"%\||━|it/s|s/it")
TQDM_BAR = re.compile(r"^.*(?:it/s|s/it)[^]]*\]")  # it ends no line, so the program's next words may follow it
OWN_LINE = re.compile(r"distsgd[: ].*")  # it may follow a progress bar
PARTIAL = re.compile(r"distsgd: these values of the script have covered only this machine's samples: (.+)")
INEXACT = re.compile(r"distsgd: the training is not exact: .*?, because (.+)")
WHOLE = re.compile(r"distsgd: .*keeps each batch whole, because (.+?)\. --set")
WITHHELD = re.compile(r"distsgd: after a replay .* So they stay in \S+: (.+)")
ONE_WORKS = "one machine does all the work"

Numbers = dict[str, list[float]]  # by name, in their order


@dataclass(frozen=True, slots=True)
class Output:
    """What one machine has printed and logged. The texts are distsgd's, and empty if it has not said them."""

    numbers: Numbers = field(default_factory=dict)
    partial: str = ""  # the values that cover only this machine's samples
    inexact: str = ""  # why the training is not exact
    no_help: str = ""  # why one machine does all the work
    withheld: str = ""  # the files that may be false, and so were not put in place


def output_of(printed: str, logged: Numbers) -> Output:
    found = (next(iter(each.findall(printed)), "") for each in (PARTIAL, INEXACT, WHOLE, WITHHELD))
    partial, inexact, whole, withheld = found
    return Output(numbers_in_text(printed) | logged, partial, inexact, whole if ONE_WORKS in printed else "", withheld)


def numbers_in_text(text: str) -> Numbers:
    """The first word of a line is part of each name, because it often tells training from evaluation."""
    numbers = defaultdict(list)
    for whole_line in OWN_LINE.sub("", text).splitlines():
        line = TQDM_BAR.sub("", whole_line)
        if PROGRESS_BAR.search(line):
            continue
        first_word = "".join(re.findall(r"^\s*([A-Za-z]+)\b", line))
        for name, value, mean in NAMED_NUMBER.findall(line):
            if MEASURE.search(name):
                full_name = name if name.startswith(first_word) else f"{first_word} {name}"
                numbers[full_name].append(float(value))
                if mean:
                    numbers[f"{full_name} (mean)"].append(float(mean))
    return dict(numbers)


def numbers_in_csv(text: str) -> Numbers:
    numbers = defaultdict(list)
    for row in csv.DictReader(text.splitlines()):
        for name, value in row.items():
            if name and value and MEASURE.search(name):
                numbers[name.strip()].append(float(value))
    return dict(numbers)
