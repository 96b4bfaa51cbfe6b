"""What a legend calls each line: by its paper's name, and with the values that a search or a sweep has given it."""

import re
from collections import Counter
from collections.abc import Sequence
from typing import Any

from distsgd.runner.report import frames
from distsgd.runner.report.derived import TUNED, Frame, column_of, tuned_keys
from distsgd.runner.report.labels import Labels
from distsgd.runner.report.method_names import as_in_papers
from distsgd.runner.report.swept_defaults import LISTS, SweptDefaults
from distsgd.runner.runs.order import grouped
from distsgd.runner.runs.rounds import as_the_servers
from distsgd.runner.settings.config import RATES, TUNE
from distsgd.runner.settings.identity import method, parts_of_method


def legend_names(frame: Frame, keys: Sequence[str], labels: Labels) -> dict[str, str]:
    """Return the name for each label. Labels that would get the same name stay as they are."""
    entries: dict[str, Frame] = {}
    for line, runs in grouped(frame, keys).items():
        entries.setdefault(labels.text(line), []).extend(runs)
    defaults, shared = SweptDefaults(frame), shared_by_methods(frame, keys)

    def shown(key: str, runs: Frame) -> Any:
        value = runs[0].get(key)
        if (key, value) == ("lr", TUNED):
            return frames.chosen_for(runs, key)
        if key not in (*LISTS, "algorithm") or not value or value in labels.theme.names:
            return value or defaults.label(key, runs) or value
        value = re.sub(rf"([\w.]+)={TUNE}\b", lambda found: _chosen(found[1], runs), defaults.label(key, runs) or value)
        if key == "method":
            name, listed = _parts(value)
            value = method(name, ", ".join(each for each in listed if each not in shared))
        return value if labels.theme.name(value) else as_in_papers(value)

    names = {
        text: as_the_servers(labels.text(tuple(shown(key, runs) for key in keys)), (row["run"] for row in runs))
        for text, runs in entries.items()
    }
    counts = Counter(names.values())
    return {text: name if counts[name] == 1 else text for text, name in names.items()}


def shared_by_methods(frame: Frame, keys: Sequence[str]) -> list[str]:
    """Return the settings that the methods of all lines have, if there are several. The caption names them once."""
    if "method" not in keys or len(grouped(frame, keys)) == 1:
        return []
    first, *others = (_parts(each)[1] for each in column_of(frame, "method"))
    return [each for each in first if not each.endswith(f"={TUNE}") and all(each in other for other in others)]


def _parts(label: str) -> tuple[str, list[str]]:
    name, variant = parts_of_method(label)
    return name, [*filter(None, variant.split(", "))]


def _chosen(name: str, runs: Frame) -> str:
    """Return `name=value` for a tuned setting. It has a range if the runs have several values."""
    key = f"algorithm.{name}" if f"algorithm.{name}" in tuned_keys(runs[0]) else "lr" if name in RATES else name
    value = frames.chosen_for(runs, key)
    return f"{name}={f'{value:g}' if isinstance(value, float) else TUNE if value is None else value}"
