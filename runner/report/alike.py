"""Compare like with like: which runs may share a mean, and which means may compete."""

from collections import Counter
from collections.abc import Iterable, Sequence

from distsgd.runner.report import frames
from distsgd.runner.report.derived import Frame, frame_of, is_in_steps, said_once
from distsgd.runner.report.repetitions import repetition_of, repetitions_note, without_seeds
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.metrics import header_of
from distsgd.runner.runs.order import Key, grouped, shorten
from distsgd.runner.settings.config import RATES

METHOD_KEYS = ("method", "algorithm", "variant")
TASK = ("dataset", "model", "problem", "sampling", "shards", "clock", "scale", "time_as_for")
"""Scores or times of runs that differ here cannot be compared."""
CONDITIONS = ("nodes", "gpus_per_node", "epochs", "device", "gpu", *frames.OF_VIRTUAL_RUNS)
"""A comparison of two methods is fair only if they agree here too."""
SIZES = ("nodes", "workers", "gpus_per_node", "batch_size", "global_batch_size", "epochs", "steps", "tokens")
_OF_TASK = ("dataset.", "model.", "problem.", "sampling.", "evaluation.validation=")  # the same, among `settings`
_OF_CONDITIONS = ("steps=", "tokens=", "cluster.", "failures.")  # not `cost.`, which studies fit to each method
_ALWAYS_SHOWN = ("scale", "clock", "provenance", "shards")
_CHOICES = ("topology", "optimizer", "schedule", "batch_size", "precision")  # each method may have its own
_LATE = ("settings", "epochs", "tuned", "trial")  # these often repeat what another key says
_MOST_NAMED = 6


def kept_apart(frame: Frame, keys: Sequence[str], values: Sequence[str] = ()) -> tuple[Frame, list[str]]:
    """Extend `keys` until the runs that agree in them differ only in their seeds. `values` are to be averaged.

    A setting in which the groups differ is added too, unless it follows from a key, so that `followers` can name it.
    The returned frame does not repeat the new keys in its labels.
    """
    asked, keys = keys, [*keys]
    if frames.differs(frame, "method", [key for key in keys if key in METHOD_KEYS]):
        keys.append("variant" if "algorithm" in keys else "method")
    if "time_as_for" not in keys and frames.differs(frame, "time_as_for", [*keys, "clock"], null_counts=True):
        keys.append("time_as_for")  # it says more than `cost`, which follows from it
    for key in _compared(frame):
        if key not in keys and frames.differs(frame, key) and _source(frame, key, keys) is None:
            keys.append(key)
    keys += [key for key in _ALWAYS_SHOWN if key not in keys and frames.differs(frame, key)]
    if "settings" not in keys and _hides_settings(frame, keys):
        keys.append("settings")
    has_scores = any(value in frames.MODEL_SCORES for value in values)
    if has_scores and "evaluated_model" not in keys and len(frames.evaluated(frame)) > 1:
        keys.append("evaluated_model")
    for key in (*(key for key in frames.SETTINGS if key not in (*_LATE, "seed", "identity")), *_LATE):
        if key not in keys and frames.differs(frame, key, keys, null_counts=True):
            keys.append(key)
    return _each_seed_once(said_once(frame, ["lr"]) if "lr" in keys[len(asked) :] else frame, keys)


def _hides_settings(frame: Frame, keys: Sequence[str]) -> bool:
    """Return whether methods differ in their conditions, or one method in a choice besides its rate."""
    conditions = _OF_TASK + _OF_CONDITIONS
    explained = (*conditions, *RATES, *(f"{key}." for key in keys))
    divided = []
    for row in frame:
        parts = sorted(filter(None, (row.get("settings") or "").split(", ")))
        given = tuple(part for part in parts if part.startswith(conditions))
        divided.append(row | {"given": given, "chosen": tuple(x for x in parts if not x.startswith(explained))})
    setting = [key for key in keys if key in (*METHOD_KEYS, *TASK, *CONDITIONS, *SIZES)]
    return frames.differs(divided, "given", _besides_method(keys)) or frames.differs(divided, "chosen", setting)


def _each_seed_once(frame: Frame, keys: list[str]) -> tuple[Frame, list[str]]:
    """Name by their identities the runs that nothing else tells apart."""
    rows = frame_of(frame)
    places = [(*map(row.get, keys), repetition_of(row)) for row in rows]
    counts = Counter(place for place, row in zip(places, rows, strict=True) if frames.has_finished(row))
    if max(counts.values(), default=1) == 1:
        return frame, keys
    for place, row in zip(places, rows, strict=True):
        twin = f"run {row['identity']}" if counts[place] > 1 else ""
        row["provenance"] = ", ".join(filter(None, [row.get("provenance"), twin]))
    return rows, [*dict.fromkeys([*keys, "provenance"])]


def _compared(frame: Frame) -> list[str]:
    """Return the settings that readers take to be equal unless they are told. Epochs may just follow from steps."""
    in_steps = any(is_in_steps(run) for run in frame)
    keys = (*TASK, *CONDITIONS, *_CHOICES)
    return [key for key in keys if key not in (*_ALWAYS_SHOWN, "time_as_for") and (key != "epochs" or not in_steps)]


def _besides_method(keys: Iterable[str]) -> list[str]:
    """Leave out the keys that describe a method, because a condition does not follow from one."""
    return [key for key in keys if key not in (*METHOD_KEYS, "lr", "provenance") and not key.startswith("algorithm.")]


def _source(frame: Frame, key: str, keys: Sequence[str]) -> list[str] | None:
    """Return one of `keys` that determines `key`, or the sizes that determine a size. None if there is neither."""
    usable = [each for each in keys if each not in ("lr", "provenance")] if key in _CHOICES else _besides_method(keys)
    sizes = [each for each in usable if each in (*SIZES, *METHOD_KEYS)] if key in SIZES else []
    sources = [[each] for each in (["algorithm", *usable] if "method" in usable else usable)]
    return next((each for each in (*sources, sizes) if each and not frames.differs(frame, key, each)), None)


def followers(frame: Frame, keys: Sequence[str]) -> list[str]:
    """Name the settings that differ but are not among `keys`: `Optimizer: sgd for sgp; adamw for diloco.`"""
    notes = repetitions_note(frame, keys)
    for key in _compared(frame):
        runs = [run for run in frame if frames.applies(key, run)]
        if key in keys or len(groups := grouped(runs, [key])) < 2:
            continue
        [source, *more] = _source(frame, key, keys) or ["method"]
        if not (key in SIZES and (more or source in SIZES)):  # `setting_sentence` lists these
            label = "" if source in METHOD_KEYS else f"{header_of(source)} "
            users = {value: [*dict.fromkeys(run[source] for run in own)] for (value,), own in groups.items()}
            listed = "; ".join(f"{value} for {label}{shorten(own, _MOST_NAMED)}" for value, own in users.items())
            notes.append(f"{header_of(key).capitalize()}: {listed}.")
    return notes


def task_of(run: Row) -> Key:
    """Return what two runs must share for one to be called better."""
    origin = [part for part in (run.get("provenance") or "").split(", ") if part.startswith(("data ", "split "))]
    return *(run[key] for key in TASK if frames.applies(key, run)), *origin, _settings(run["run"].values, _OF_TASK)


def conditions_of(run: Row) -> Key:
    """Return what the runs of two methods must share besides their task."""
    shown = [key for key in CONDITIONS if key != "epochs" or not is_in_steps(run)]
    return *map(run.get, (*shown, "measured_with")), _settings(run["run"].values, _OF_CONDITIONS)


def _settings(values: Row, beginnings: tuple[str, ...]) -> str:
    parts = without_seeds(values.get("settings")).split(", ")
    return ", ".join(sorted(part for part in parts if part.startswith(beginnings)))
