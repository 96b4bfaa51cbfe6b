"""Runs that differ only in seeds repeat one experiment, whichever part a seed is for: `seed`, `topology.seed`, ..."""

import re
from collections.abc import Iterable, Sequence

from distsgd.runner.runs.differences import differing
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.order import Key, grouped
from distsgd.runner.settings.identity import method, settings_in
from distsgd.runner.settings.setting import Setting

_SEED = re.compile(r"(.*[._])?seed")


def is_seed(key: str) -> bool:
    return bool(_SEED.fullmatch(key))


def without_seeds(settings: str | None) -> str:
    """Leave the seeds out of a list of settings.

    >>> without_seeds("sampling.alpha=1, sampling.seed=2, tuning.seeds=same")
    'sampling.alpha=1, tuning.seeds=same'
    """
    return ", ".join(part for part in (settings or "").split(", ") if not is_seed(Setting.of(part).key))


def with_seeds(rows: Iterable[Row]) -> list[Row]:
    """Move the seeds of a run's parts out of its labels and into `seeds`, so that they separate no rows or lines."""
    return [row | {"seeds": _seeds_of(row)} | _labels(row) for row in rows]


def _seeds_of(row: Row) -> tuple[tuple[str, str], ...]:
    told = settings_in(row.get("settings") or "")
    told |= {f"algorithm.{key}": value for key, value in settings_in(row.get("variant") or "").items()}
    found = (row["run"].settings if "run" in row else {}) | told
    seeds = {key: value for key, value in found.items() if key != "seed" and is_seed(key)}
    return tuple(sorted((key, str(row.get("seed") if value is None else value)) for key, value in seeds.items()))


def _labels(row: Row) -> Row:
    labels = {key: without_seeds(row[key]) for key in ("settings", "variant") if "seed" in (row.get(key) or "")}
    return labels | ({"method": method(row["algorithm"], labels["variant"])} if "variant" in labels else {})


def repetition_of(row: Row) -> Key:
    """Return all seeds of a run."""
    return row.get("seed"), row.get("seeds")


def repetitions_note(rows: Sequence[Row], keys: Sequence[str]) -> list[str]:
    """Name the seeds over which the means go, unless all follow from `seed`. `keys` define a mean."""
    varied = {
        key
        for same_seed in grouped(rows, [*keys, "seed"]).values()
        for key in differing([dict(row.get("seeds") or ()) for row in same_seed])
    }
    return [f"The runs of a mean include several values of {' and '.join(sorted(varied))}."] if varied else []
