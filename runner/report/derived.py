"""Values that depend on the other runs in a report: distinguishing names, shared settings and scaling."""

from collections.abc import Iterable, Sequence
from typing import Any

from distsgd.errors import as_typed
from distsgd.runner.report.provenance import SETUP, with_provenance
from distsgd.runner.report.repetitions import is_seed, repetition_of, with_seeds
from distsgd.runner.report.shards import with_shards
from distsgd.runner.runs.differences import differing
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.order import grouped
from distsgd.runner.settings.config import RATES
from distsgd.runner.settings.identity import PROVENANCE, method, parts_of_method, settings_in
from distsgd.runner.settings.schema import TuningSchema
from distsgd.runner.settings.setting import Setting

type Frame = list[Row]  # all rows have the same keys; None is a missing value, and NaN one that has diverged
_SIZE = ("gpus_per_node", "batch_size", "global_batch_size", "nodes")
_SIZE_AND_SEED = {"nodes", "workers", "batch_size", "global_batch_size", "lr", "seed", "gpus_per_node"}
_ALL_BUT_RATE_AND_SEED = (
    *(*SETUP, "experiment", "provenance", "launcher", "device", "gpu", "backend", "precision", "epochs"),
    *("nodes", "workers", "gpus_per_node", "batch_size", "batch_norm", "evaluated_model"),
)
TUNED = "tuned"  # the `lr` of a run whose rate a search has chosen
TUNED_TO = "tuned to"  # in the `provenance` of runs that only their searches tell apart


def frame_of(rows: Sequence[Row], more_keys: Iterable[str] = ()) -> Frame:
    """Return copies of the rows, with None for each key that one lacks."""
    empty = dict.fromkeys([*(key for row in rows for key in row), *more_keys])
    return [empty | row for row in rows]


def column_of(frame: Frame, key: str) -> list[Any]:
    """Return the different values of a key, except None."""
    return [*dict.fromkeys(row[key] for row in frame if row.get(key) is not None)]


def tell_apart(runs: Iterable[Row]) -> list[Row]:
    """Return copies of the runs with the labels that tables and figures show."""
    return share_settings(with_tuned_values(with_hidden_settings(with_shards(with_provenance(with_seeds(runs))))))


def with_hidden_settings(rows: list[Row]) -> list[Row]:
    """Add to `settings` what only the configurations tell apart, such as a default that the user has since edited."""
    for alike in grouped((row for row in rows if "run" in row), _ALL_BUT_RATE_AND_SEED).values():
        configured = [row["run"].settings for row in alike] if len(alike) > 1 else []
        for key in differing(configured):
            follows_seed = is_seed(key) or all(each.get(key) == each.get("seed") for each in configured)
            if key not in ("lr", "problem.batched", *RATES, *PROVENANCE, *tuned_keys(alike[0])) and not follows_seed:
                for row, settings in zip(alike, configured, strict=True):
                    told = [row.get("settings"), f"{key}={as_typed(settings.get(key))}"]
                    row["settings"] = ", ".join(filter(None, told))
    return rows


def tuned_keys(row: Row) -> list[str]:
    """Return the keys whose values a search has chosen for a run. Either kind of rate is `lr`."""
    return ["lr" if key in RATES else key for key in TuningSchema(key=row.get("tuned")).keys]


def tuned_column(key: str) -> str:
    """Name the column of a tuned key: `tuned_lr`, `tuned_mu` or `tuned_optimizer.momentum`."""
    return f"tuned_{key if key == 'algorithm.lr' else key.removeprefix('algorithm.')}"


def tuned_values(row: Row) -> Row:
    """Return what a search has chosen for a run, by key."""
    run = row["run"]
    found = {key: run.values.get("lr") if key == "lr" else run.settings.get(key) for key in tuned_keys(row)}
    return {key: value for key, value in found.items() if value is not None}


def with_tuned_values(rows: list[Row]) -> list[Row]:
    """Give each tuned value a column such as `tuned_lr`, because it is a result, and so separates no runs.

    Only if two searches have chosen different values for the same run does `provenance` keep them apart.
    """
    for alike in grouped((row for row in rows if row.get("tuned")), _ALL_BUT_RATE_AND_SEED).values():
        chosen = [(row, tuned_values(row)) for row in alike]
        fixed = {(repetition_of(row), None if "lr" in tuned_keys(row) else row.get("lr")) for row in alike}
        found = {(repetition_of(row), row.get("lr"), *values.values()) for row, values in chosen}
        has_twins = len(found) > len(fixed)
        for row, values in chosen:
            if has_twins and values:
                words = " and ".join(f"{value:g}" for value in values.values())
                row["provenance"] = ", ".join(filter(None, [row.get("provenance"), f"{TUNED_TO} {words}"]))
            row |= {tuned_column(key): values.get(key) for key in tuned_keys(row)}
            row |= {"lr": TUNED} if "lr" in tuned_keys(row) else {}
    has_provenance = any(row.get("provenance") for row in rows)
    return [{"provenance": ""} | row for row in rows] if has_provenance else rows


def said_once(frame: Frame, keys: Iterable[str]) -> Frame:
    """Remove from `settings` and `method` the settings in `keys`, which have a column, an axis or a panel."""
    keys = {*keys}
    if keys & {"lr", *RATES}:
        keys.update(RATES)

    def kept(text: str | None, said: set[str], prefix: str = "") -> str:
        parts = (text or "").split(", ")
        return ", ".join(part for part in parts if said.isdisjoint(x + Setting.of(part).key for x in ("", prefix)))

    rows = frame_of(frame)
    for row in rows:
        said = {*map(row["run"].key_for, keys)} if row.get("run") else keys
        row["settings"] = kept(row.get("settings"), said)
        row["variant"] = kept(row.get("variant"), said, "algorithm.")
        name, variant = parts_of_method(row["method"])
        row["method"] = method(name, kept(variant, said, "algorithm."))
    return rows


def share_settings(rows: Iterable[Row]) -> list[Row]:
    """Move the `settings` that all rows have in common to `shared_settings`.

    >>> share_settings([{"settings": "epochs=2, k=1"}, {"settings": "epochs=2"}])[0]
    {'settings': 'k=1', 'shared_settings': 'epochs=2'}
    """
    rows = list(rows)
    settings = [str(row.get("settings") or "").split(", ") for row in rows]
    shared = [each for each in settings[0] if all(each in own for own in settings)] if rows else []
    return [
        row | {"settings": ", ".join(each for each in own if each not in shared), "shared_settings": ", ".join(shared)}
        for row, own in zip(rows, settings, strict=True)
    ]


def without_schedule(row: Row) -> Row:
    """Leave out the settings of the schedule. They change no time, and SGP's paper has another on 32 nodes."""
    settings = str(row.get("settings") or "").split(", ")
    return row | {"settings": ", ".join(each for each in settings if not each.startswith("schedule."))}


def changed_settings(run: Row) -> dict[str, str]:
    values = run["run"].values if "run" in run else run  # a frame leaves out what has a column of its own
    return settings_in(", ".join(str(values.get(key) or "") for key in ("settings", "shared_settings")))


def is_in_steps(run: Row) -> bool:
    """Return whether a run's length was given in steps, rounds or tokens, so that its epochs depend on its size."""
    return bool({"steps", "rounds", "tokens"} & changed_settings(run).keys())


def with_scaling(frame: Frame, settings: Sequence[str]) -> Frame:
    """Add throughput, speed-up and scaling efficiency. The reference has the same `settings` and the fewest workers."""
    empty: dict[str, Any] = dict.fromkeys(("samples_per_s", "speedup", "scaling_efficiency"))
    rows = [row | empty for row in frame]
    timed = [row for row in rows if all(map(row.get, ("iteration_time_s", "global_batch_size", "workers")))]
    for row in timed:
        row["samples_per_s"] = row["global_batch_size"] / row["iteration_time_s"]
    skipped = _SIZE_AND_SEED | {"epochs"} if all(map(is_in_steps, timed)) else _SIZE_AND_SEED
    alike = [without_schedule(row) | {"row": row} for row in timed]
    for group in grouped(alike, [key for key in settings if key not in skipped]).values():
        series = [each["row"] for each in group]
        fewest = min(row["workers"] for row in series)
        smallest = grouped((row for row in series if row["workers"] == fewest), _SIZE)
        has_others = any(row["workers"] > fewest for row in series)  # a single size has nothing to compare with
        for row in series if has_others else ():
            sizes = [seeds for seeds in smallest.values() if _computes_alike(row, seeds[0])]
            if reference := [each["samples_per_s"] for each in _reference(row, sizes)]:
                row["speedup"] = row["samples_per_s"] * len(reference) / sum(reference)
                row["scaling_efficiency"] = row["speedup"] * fewest / row["workers"]
    return rows


def _computes_alike(row: Row, other: Row) -> bool:
    """Return False if the same modelled time stands for batches of different sizes."""
    if row.get("batch_size") == other.get("batch_size") or not (row.get("run") and other.get("run")):
        return True
    return bool(row["run"].seconds_per_sample == other["run"].seconds_per_sample)


def _reference(row: Row, candidates: list[list[Row]]) -> list[Row]:
    """Return the seeds of the one size that the run scales up, or [] if that is unclear."""
    for key in _SIZE:
        candidates = [seeds for seeds in candidates if seeds[0].get(key) == row.get(key)] or candidates
    return candidates[0] if len(candidates) == 1 else []
