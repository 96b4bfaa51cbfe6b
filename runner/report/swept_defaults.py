"""Spells out a default that is one of a sweep's values. A run's own labels list only what differs from the defaults."""

from distsgd.errors import as_typed
from distsgd.runner.report.derived import Frame
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.order import grouped
from distsgd.runner.settings.identity import method, parts_of_method, settings_in

LISTS = ("method", "variant", "settings")  # the labels that list settings


class SweptDefaults:
    """The settings that a frame sweeps. They count as swept if one run's label lists them all."""

    def __init__(self, frame: Frame) -> None:
        self._swept: dict[tuple[str, object], list[str]] = {}
        for key in LISTS:
            for (algorithm,), rows in grouped(frame, ["algorithm"]).items():
                lists = [_listed(row, key) for row in rows]
                longest = max(lists, key=len)
                self._swept[key, algorithm] = [*longest] if all(each.keys() <= {*longest} for each in lists) else []

    def label(self, key: str, runs: Frame) -> str | None:
        """Return the label `key` of these runs with their swept defaults, or None if it lacks none."""
        labels = {self._label(key, row) for row in runs} if key in LISTS else ()
        return next(iter(labels)) if len(labels) == 1 else None

    def _label(self, key: str, row: Row) -> str | None:
        listed, swept = _listed(row, key), self._swept[key, row["algorithm"]]
        if len(listed) >= len(swept):
            return None
        values = {
            name: listed.get(name) or _value(row, name, "" if key == "settings" else "algorithm.") for name in swept
        }
        text = ", ".join(f"{name}={value}" for name, value in values.items() if value)
        return method(parts_of_method(row[key])[0], text) if key == "method" else text


def _listed(row: Row, key: str) -> dict[str, str]:
    text = row.get(key) or ""
    return settings_in(parts_of_method(text)[1] if key == "method" else text)


def _value(row: Row, name: str, prefix: str) -> str | None:
    settings = row["run"].settings
    key = next((key for key in (prefix + name, "lr" if name == "optimizer.lr" else name) if key in settings), None)
    return key and as_typed(settings[key])
