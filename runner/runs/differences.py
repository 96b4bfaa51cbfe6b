"""The settings in which runs differ, read from their configurations."""

from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from distsgd.core.graphs.naming import OF_READING
from distsgd.errors import as_typed
from distsgd.runner.runs import configured
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.order import as_meant
from distsgd.runner.settings.identity import PROVENANCE, added_later, ledger, scoped

_NAMED_ELSEWHERE = ("_target_", *PROVENANCE)  # a summary has these in a shorter form


def settings_in_file(path: Path) -> Row:
    """Return all that determines a run's results, by dotted key. A damaged config.yaml gives nothing."""
    try:
        sections = scoped(configured.read_only(path))
    except configured.UNREADABLE:
        return {}
    settings = {}
    for section, values in sections.items():
        group, _, option = section.partition("/")
        defaults = ledger().get(section) or added_later(group)  # the run may be older than a key
        if section == "topology/file":  # the graph's fingerprint covers how it was read
            defaults = {key: value for key, value in defaults.items() if key not in OF_READING}
        if group:
            settings[group] = option
        for key, value in (defaults | values).items():
            if key not in _NAMED_ELSEWHERE:
                written = as_typed(value) if isinstance(value, list | dict) else value
                settings[f"{group}.{key}" if group else key] = as_meant(written)
    return settings


def differing(rows: Sequence[Row]) -> list[str]:
    """Return the keys that have several values. A row that lacks a key does not count.

    >>> differing([{"lr": 0.1, "nodes": 4}, {"lr": 0.2, "nodes": 4, "sampling.alpha": 1}])
    ['lr']
    """
    values = defaultdict(set)
    for row in rows:
        for key, value in row.items():
            values[key].add(value)
    return [key for key, found in values.items() if len(found) > 1]
