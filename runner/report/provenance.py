"""Mark the runs of a report that were made with different versions of the same code, inputs, data, graph or split."""

import contextlib
from collections import Counter
from collections.abc import Iterable
from pathlib import Path, PurePosixPath

from distsgd.core.conf import names
from distsgd.core.conf.build import Node, targets
from distsgd.runner.runs import archives, configured, kept_files
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.order import Key, grouped
from distsgd.runner.settings.corrections import OF_DATA
from distsgd.runner.settings.identity import GROUPS, PROVENANCE

SETUP = (
    *("algorithm", "variant", "settings", "topology", "dataset", "model", "problem"),
    *("optimizer", "schedule", "sampling", "cluster", "cost", "failures"),
)
_FINGERPRINTS = [key for key in PROVENANCE if key != "corrections"]


def with_provenance(rows: Iterable[Row]) -> list[Row]:
    """Add a `provenance` label to the runs that use something of which the report has several versions.

    >>> alike = [{"algorithm": "mine", "code": "3fa9c1"}, {"algorithm": "mine", "code": "77b2aa"}]
    >>> [row["provenance"] for row in with_provenance([*alike, {"algorithm": "sgp"}])]
    ['code 3fa9c1', 'code 77b2aa', '']
    >>> alike = [{"data": "photos", "data_fingerprint": "b1c2d3"}, {"data": "photos", "data_fingerprint": "e4f5a6"}]
    >>> [row["provenance"] for row in with_provenance(alike)]
    ['data photos b1c2d3', 'data photos e4f5a6']
    """
    rows = [dict(row) for row in rows]
    if not any(row.get(key) for row in rows for key in PROVENANCE):
        return rows
    marked = {key: _with_other_versions(rows, key) for key in _FINGERPRINTS}
    for group in grouped(rows, SETUP).values():
        for same_data in grouped(group, ["data"]).values():
            expected = (_corrections(group) - OF_DATA.keys()) | _corrections(same_data)
            for row in same_data:
                parts = [_version(row, key) for key in _FINGERPRINTS if id(row) in marked[key]]
                row["provenance"] = ", ".join([*_lacking(expected - _corrections([row])), *parts])
    return rows


def _with_other_versions(rows: list[Row], key: str) -> set[int]:
    """Return the ids of the rows that must show this fingerprint."""
    users: dict[Key, list[Row]] = {}
    for row in rows if len({row.get(key) for row in rows}) > 1 else ():
        for name in _named(row, key):
            users.setdefault(name, []).append(row)
    mixed = [row for own in users.values() if len({each.get(key) for each in own}) > 1 for row in own]
    if key == "code" and users:
        mixed += _with_edited_files([row for row in rows if row.get("code") and "run" in row])
    if key == "data_fingerprint" and len({row.get("data") for row in rows} - {None}) > 1:
        mixed += [row for row in rows if row.get("data")]  # nothing else names the data
    return {*map(id, mixed)}


def _with_edited_files(rows: list[Row]) -> list[Row]:
    """Return the runs that use an edited built-in file, or a file of which the results keep another version too."""
    by_code = grouped(rows, ["code"])
    files = {code: _kept_files(own[0]) for code, own in by_code.items()}
    versions = Counter(name for name, _ in {file for each in files.values() for file in each.items()})

    def is_edited(name: str) -> bool:
        return versions[name] > 1 or name.partition("/")[0] in names.ROOMS

    return [row for code, own in by_code.items() if any(map(is_edited, files[code])) for row in own]


def _kept_files(row: Row) -> dict[str, bytes]:
    code, folder = PurePosixPath(kept_files.FOLDER, row["code"]), row["run"].folder
    with contextlib.suppress(OSError):
        place = next((each for each in folder.parents if Path(each, code).is_dir()), None)
        found = archives.code_files(code, folder, place and Path(place))
        return {name.removeprefix(f"{code}/"): content for name, content in found.items()}
    return {}


def _named(row: Row, key: str) -> list[Key]:
    """Return names for what a fingerprint covers. Runs with a name in common should have the same fingerprint."""

    def part(group: str, *more: str) -> Key:
        settings = [each for each in (row.get("settings") or "").split(", ") if each.startswith(f"{group}.")]
        seeds = [each for each in row.get("seeds") or () if each[0].startswith(f"{group}.")]
        return *map(row.get, (group, *more)), *sorted(settings), *seeds

    if key == "data_fingerprint":
        return [part("dataset")]
    if key == "graph_fingerprint":
        return [part("topology", "workers")]
    if key == "split_fingerprint":
        return [part("sampling", "seed", "workers", "data_fingerprint")]
    if key == "input_fingerprint":
        return [tuple(map(row.get, SETUP)), *((str(parts),) for parts in [_users_parts(row)] if parts)]
    if key == "code":
        modules = _users_modules(row)
        return [tuple(map(row.get, SETUP)), modules or (row.get("algorithm"),)]
    return [()]


def _users_modules(row: Row) -> Key:
    """Return the modules outside distsgd that a run's configuration names."""
    return tuple(sorted({target.rpartition(".")[0] for target in targets(_users_parts(row)) if _is_users(target)}))


def _users_parts(row: Row) -> list[Node]:
    """Return the groups of a run's configuration that name such a module."""
    with contextlib.suppress(ValueError, KeyError):
        config = configured.read_only(RunFolder(row["run"].folder).config_file)
        return [config[group] for group in GROUPS if any(map(_is_users, targets(config.get(group))))]
    return []


def _is_users(target: str) -> bool:
    return target.partition(".")[0] not in (names.PACKAGE, "torch", *names.ROOMS)


def _version(row: Row, key: str) -> str:
    if key == "data_fingerprint":
        return f"data {row.get('data') or 'unknown'} {row.get(key) or ''}".rstrip()
    if key == "code" and not row.get(key) and "run" in row and not _users_modules(row):
        return "built-in code"
    lacking = "unknown" if key == "code" or key.endswith("_fingerprint") else "the defaults"
    return f"{key.removesuffix('_fingerprint').replace('_', ' ')} {row.get(key) or lacking}"


def _corrections(rows: list[Row]) -> set[str]:
    return {name for row in rows for name in str(row.get("corrections") or "").split(", ") if name}


def _lacking(corrections: set[str]) -> list[str]:
    parts = ["evaluated on all held-out text"] if "sampled_evaluation" in corrections else []
    others = sorted(corrections - {"sampled_evaluation"})
    return [*parts, f"before correction {', '.join(others)}"] if others else parts
