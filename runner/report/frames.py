"""Summaries as a pandas frame, seeds folded into mean and standard deviation, and the settings that tell runs apart."""

import math
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from distsgd.runner.identity import GROUPS, ledger, settings_in
from distsgd.runner.report.derived import tell_apart, with_scaling
from distsgd.runner.runs.finding import configured_values
from distsgd.runner.runs.metrics import METRICS, late_share, score_key, whose_score
from distsgd.runner.runs.order import in_order, natural_order, shorten, unknown_name
from distsgd.runner.runs.run import COUNTS, Run

if TYPE_CHECKING:
    import pandas as pd

OF_VIRTUAL_RUNS = ("cluster", "cost", "failures")
"""Groups that other runs do not have: null there, and the clock tells them apart."""

# Settings that show whenever they differ, and those that show only where they tell apart runs that nothing else does:
# the global batch follows from the nodes, the topology mostly from the method.
_SHOWN = (
    "experiment",
    "dataset",
    "model",
    "clock",
    *OF_VIRTUAL_RUNS,
    "gpus_per_node",
    "batch_size",
    "epochs",
    "optimizer",
    "schedule",
    "sampling",
    "batch_norm",
)
_SHOWN_IF_NEEDED = (
    *("topology", "launcher", "global_batch_size", "lr", "device", "backend", "evaluated_model"),
    "settings",  # whatever else differs from its default
)
# A method brings its topology, and the global batch its learning rate: one that was chosen by hand shows.
_USUALLY_FOLLOWS_FROM = {"topology": ["method"], "lr": ["method", "global_batch_size"], "settings": ["method"]}
SETTINGS = (
    *("method", "algorithm", "variant", "nodes", "workers", "seed", "identity"),
    *(*_SHOWN, *_SHOWN_IF_NEEDED),
    *("problem", "time_as_for", "scale", "provenance"),
)
"""Of any run, what can make a row or a line."""
_NO_ROW_KEY = {"status", "group", "seed", "identity", "staleness", *METRICS}


def summaries(runs: Iterable[Run], asked: Iterable[str] = ()) -> "pd.DataFrame":
    """One row per finished run, one column per key of any summary; object columns, None where a run has no such key.

    Variants of an algorithm name the same settings; what all `settings` have in common stands in `shared_settings`;
    `speedup` and the like are beside what was measured. Keys `asked` for that no summary has are of the configuration,
    such as `algorithm.H`.

    Raises LookupError where no run is finished, ValueError for a key that is in no configuration.
    """
    import pandas as pd

    from distsgd.runner.report import baseline

    finished = [run for run in runs if run.summary is not None]
    rows = tell_apart(run.values for run in finished)
    if not rows:
        raise LookupError("none of the runs has finished; `experiments list` shows where they are")
    keys = list(
        dict.fromkeys(
            key for row in rows for key in (*row, *_SHOWN, "nodes", "workers", "seed", "evaluated_model", "top1")
        )
    )
    # An object array from the start: pandas would turn None into NaN, and a loss that is NaN is no missing one.
    frame = pd.DataFrame({key: pd.Series([row.get(key) for row in rows], dtype=object) for key in keys})
    for key in asked:
        if ("." in key or key in GROUPS) and key not in frame:
            _, its = configured_values(finished, key, SETTINGS, "a row, a column or a line")
            frame[key] = pd.Series([its.get(run.folder) for run in finished], dtype=object)
    if (speedups := baseline.speedups(finished)) is not None:
        frame["speedup_over_one"] = pd.Series(speedups, dtype=object)
    return with_scaling(frame, ("method", "topology", "settings", *_SHOWN))


def refuse_mixtures(frame: "pd.DataFrame", besides: Iterable[str] = ()) -> None:
    """
    Raises:
        ValueError: the runs are of several clocks, or of several scales of a paper's studies.
    """
    for key in (key for key in ("clock", "scale") if key not in besides):
        values = sorted(value for value in frame[key].dropna().unique())
        if len(values) > 1:
            raise ValueError(
                f"these runs have a {key} of {' and '.join(values)}, which say little side by side: narrow them down "
                f"with --where {key}={values[0]}, or ask for all with --mixed"
            )


Target = float | Mapping[str, float]
"""A top-1 or a loss; or one of each, by what runs are judged by."""


def with_spent_to(frame: "pd.DataFrame", runs: Iterable[Run], target: Target) -> tuple["pd.DataFrame", list[str]]:
    """The frame of these runs with `time_to_target_s` and `bytes_to_target`, until that score was first seen.

    And what could not be read: such runs have none.
    """
    import pandas as pd

    from distsgd.runner.report.curves import spent_to

    def found(run: Run) -> tuple[float | None, float | None, str | None]:
        its = target.get(run.values.get("judged_by") or "top1") if isinstance(target, Mapping) else target
        return (None, None, None) if run.timing_only or its is None else spent_to(run, its)

    seconds, sent, problems = zip(*(found(run) for run in runs if run.summary is not None), strict=True)
    columns = {"time_to_target_s": seconds, "bytes_to_target": sent}
    series = {name: pd.Series(values, index=frame.index, dtype=object) for name, values in columns.items()}
    return frame.assign(**series), [problem for problem in problems if problem]


def fold(frame: "pd.DataFrame", by: Sequence[str], values: Sequence[str]) -> "pd.DataFrame":
    """Fold the runs that agree in `by` into a row: `by`, `runs`, and per value `_mean`, `_std`, `_low`, `_high`, `_n`.

    The standard deviation is the sample's (n - 1), None for n = 1. A missing value (None) is left out, a NaN makes the
    mean NaN: a run that diverged must not vanish. Rows are in the natural order of `by`.
    """
    import pandas as pd

    groups: dict[tuple[Any, ...], list[int]] = {}
    for position, key in enumerate(frame[list(by)].itertuples(index=False, name=None)):
        groups.setdefault(key, []).append(position)
    rows = []
    for key in in_order(groups):
        row: dict[str, Any] = dict(zip(by, key, strict=True)) | {"runs": len(groups[key])}
        for value in values:
            present = [float(x) for x in frame[value].iloc[groups[key]] if x is not None]
            row[f"{value}_mean"], row[f"{value}_std"] = mean_and_std(present)
            row[f"{value}_low"], row[f"{value}_high"] = min(present, default=None), max(present, default=None)
            row[f"{value}_n"] = len(present)
        rows.append(row)
    return pd.DataFrame({name: pd.Series([row[name] for row in rows], dtype=object) for name in rows[0]})


def mean_and_std(values: Sequence[float]) -> tuple[float | None, float | None]:
    """Mean and sample standard deviation (n - 1); None for the mean of nothing and for the deviation of one value."""
    if not values:
        return None, None
    mean = math.fsum(values) / len(values) if all(map(math.isfinite, values)) else sum(values)
    if len(values) == 1:
        return mean, None
    return mean, math.sqrt(math.fsum((value - mean) ** 2 for value in values) / (len(values) - 1))


def row_keys(frame: "pd.DataFrame", first: Sequence[str] = ("method", "workers")) -> list[str]:
    """The keys that make a row when none are asked for: `first`, and every other setting in which the runs differ."""
    shown = [key for key in _SHOWN if key not in first and differs(frame, key)]
    if "epochs" in shown and any(epochs % 1 for epochs in frame["epochs"].dropna()):
        shown.remove("epochs")  # of so many steps or tokens, which the settings tell
    keys = [*first, *shown]
    if "nodes" not in keys and differs(frame, "nodes") and not frame["nodes"].equals(frame["workers"]):
        keys.append("nodes")
    for key in _SHOWN_IF_NEEDED:
        if tells_apart(frame, key, _USUALLY_FOLLOWS_FROM.get(key, keys)):
            keys.append(key)
    if "epochs" not in keys and tells_apart(frame, "epochs", [*keys, *({"provenance"} & {*frame})]):
        keys.append("epochs")
    return keys


def tells_apart(frame: "pd.DataFrame", key: str, keys: Sequence[str]) -> bool:
    """Whether some runs agree in all of `keys` and differ in `key`."""
    return key in frame and len(frame[[*keys, key]].drop_duplicates()) > len(frame[list(keys)].drop_duplicates())


def timed_apart(frame: "pd.DataFrame", keys: Sequence[str]) -> list[str]:
    """`keys`, and what tells apart runs that are never averaged: scale, clock, provenance, what the time is of."""
    keys = [*keys, *(key for key in ("scale", "clock", "provenance") if key not in keys and differs(frame, key))]
    if "time_as_for" not in keys and tells_apart(frame, "time_as_for", keys):
        keys = [*keys, "time_as_for"]
    return list(keys)


def shown_scores(runs: Iterable[Mapping[Any, Any]]) -> list[str]:
    """Which keys hold the scores that tables show: top-1, or what else the runs are judged by, and both of a mixture.

    Each is that of the one model that all runs were evaluated by, or, of several models, `top1` or `loss`.
    """
    runs = list(runs)
    models, kinds = evaluated(runs), judged_by(runs)
    return [kind if len(models) > 1 else score_key(kind, models[0] if models else None) for kind in kinds]


def judged_by(runs: Iterable[Mapping[Any, Any]]) -> list[str]:
    """What the runs are judged by: `top1`, `loss` or both."""
    return sorted({run.get("judged_by") or "top1" for run in runs if run.get("dataset")}, reverse=True) or ["top1"]


def evaluated(runs: Iterable[Mapping[Any, Any]]) -> list[str]:
    """The models by which the runs were evaluated: `mean`, `centre` or both; none where there is no accuracy."""
    return sorted({run["evaluated_model"] for run in runs if run.get("top1") is not None}, reverse=True)


def evaluated_apart(frame: "pd.DataFrame", keys: Sequence[str], values: Sequence[str]) -> list[str]:
    """`keys`, and the model where several are behind the scores among the values: these are never averaged."""
    mixed = (
        not {"top1", "error", "loss", "perplexity", "bits_per_byte"}.isdisjoint(values)
        and "evaluated_model" not in keys
        and len(evaluated(frame.to_dict("records"))) > 1
    )
    return [*keys, "evaluated_model"] if mixed else list(keys)


def differs(frame: "pd.DataFrame", key: str) -> bool:
    """Whether the runs differ in `key`."""
    return key in frame and frame[key].nunique(dropna=key in OF_VIRTUAL_RUNS) > 1


def check_keys(option: str, keys: Sequence[str], frame: "pd.DataFrame") -> None:
    """Raise ValueError unless every key is a setting of these runs."""
    allowed = [str(key) for key in frame if key not in _NO_ROW_KEY] + ["seed", "identity"]
    for key in keys:
        if key not in allowed:
            more = "" if "." in key else f" (and keys of the configuration, such as algorithm.{key})"
            raise ValueError(f"{unknown_name(option, key, allowed)}{more}")


def check_values(option: str, values: Sequence[str], frame: "pd.DataFrame") -> None:
    """Raise ValueError unless every value is a number that these runs measured."""
    others = [str(key) for key in frame if key not in (*METRICS, *COUNTS, "epochs") and _holds_numbers(frame[key])]
    allowed = [key for key in METRICS if key in frame] + others
    for value in values:
        if value == "speedup_over_one" and value not in allowed:
            raise ValueError(
                f"{option} {value}: needs runs on one machine and on several, with the same data, model and length; "
                "type your run-experiment command again with --baseline"
            )
        if value not in allowed:
            raise unknown_name(option, value, allowed)


def setting_sentence(frame: "pd.DataFrame", besides: Iterable[str] = ()) -> str:
    """The setting that the runs share, without the keys in `besides`: `digits, mlp, 4 nodes, ..., wall clock`.

    A setting in which they differ is named with all its values.
    """
    besides = set(besides)
    parts = []
    for key, form in (
        ("experiment", "experiment {}"),
        ("dataset", "{}"),
        ("model", "{}"),
        ("nodes", "{} node(s)"),
        ("gpus_per_node", "{} process(es) per node"),
        ("batch_size", "batch {} per process"),
        ("global_batch_size", "{} in all"),
        ("epochs", "{} epoch(s)"),
        ("batch_norm", "batch norm statistics: {}"),
        ("launcher", "{} launcher"),
        ("clock", "{} clock"),
        ("cluster", "cluster {}"),
        ("cost", "cost {}"),
        ("failures", "failures {}"),
        ("shared_settings", "{}"),
        ("settings", "{}"),
    ):
        if key in besides or key not in frame:
            continue
        if key == "experiment" and frame[key].isna().any():
            continue  # of some of the runs alone
        values = sorted(frame[key].dropna().unique(), key=natural_order)
        if values in ([""], ["none"]) or (key == "epochs" and any(value % 1 for value in values)):
            continue  # of a run of so many steps or tokens, the settings tell them
        if values and not (key in ("nodes", "global_batch_size", "settings") and len(values) > 1):  # columns show them
            text = form.format(shorten([f"{v:g}" if isinstance(v, float) else v for v in values]))
            parts.append(re.sub(r"\((e?s)\)", "" if values == [1] else r"\1", text))
    return ", ".join(parts)


def bytes_as_for(run: Mapping[Any, Any]) -> str | None:
    """What a run's bytes are of, where that is not what was trained: a cost may be one of time alone."""
    typed = settings_in(", ".join(str(run.get(key) or "") for key in ("settings", "shared_settings")))
    of_cost = ledger().get(f"cost/{run.get('cost')}", {"message_bytes": "its own file's"})["message_bytes"]
    return None if typed.get("cost.message_bytes", of_cost) in (None, "null") else run.get("time_as_for")


def time_notes(runs: Iterable[Mapping[Any, Any]], shown: Sequence[str] = ("time",)) -> list[str]:
    """What the times, or bytes, of virtual runs and of those on emulated hosts are of, where not of what was trained.

    Args:
        shown: "time", "bytes" or both.

    >>> time_notes([{"clock": "virtual", "cluster": "10gbe", "time_as_for": "ResNet-50", "model": "mlp"}])
    ['Time as for ResNet-50 on cluster 10gbe, no accuracy.']
    """
    told: dict[tuple[str, str, str], set[str]] = {}
    others, emulated, late = False, False, 0.0
    for run in runs:
        emulated |= run.get("launcher") == "emulated"
        late = max(late, late_share(run))
        of, dataset = run.get("time_as_for"), run.get("dataset")
        borrowed = " and ".join(what for what in shown if what == "time" or bytes_as_for(run))
        modelled = run.get("clock") == "virtual" or run.get("launcher") == "emulated"
        if modelled and borrowed and (of or not dataset):
            score = whose_score(run.get("judged_by"), run.get("model"), dataset) if dataset else "no accuracy"
            told.setdefault((borrowed, of or "the cost given", score), set()).add(str(run.get("cluster")))
        else:
            others = True
    notes = [
        f"{borrowed.capitalize()} as for {of} on cluster {' or '.join(sorted(clusters))}, {score}."
        for (borrowed, of, score), clusters in sorted(told.items())
    ]
    several = " and ".join("times" if what == "time" else what for what in shown)
    notes += [f"Other {several} are of what was trained."] if notes and others else []
    notes += ["Emulated hosts: measured, with gradients that take the time that was asked for."] if emulated else []
    return [*notes, f"Caution: on some of them gradients took up to {100 * late:.0f} % longer."] if late else notes


def optimizers_note(frame: "pd.DataFrame") -> list[str]:
    """Which optimisers there are, where methods were trained with different ones: AdamW comes with DiLoCo, say.

    They are told by their classes: `sgd` and `plain_sgd` are both SGD.
    """
    used: dict[str, set[str]] = {}
    options: Counter[str] = Counter()
    for row in frame.to_dict("records"):
        if row.get("optimizer") and row.get("dataset"):
            target = ledger().get(f"optimizer/{row['optimizer']}", {}).get("_target_", row["optimizer"])
            used.setdefault(row["method"], set()).add(target.rpartition(".")[2])
            options[row["optimizer"]] += 1
    if len({*map(frozenset, used.values())}) < 2:
        return []
    names = sorted(set().union(*used.values()))
    [(most, _)] = options.most_common(1)
    same = "" if "Muon" in names else f"; optimizer={most} gives all the same"  # which muloco is defined by
    return [f"Optimisers differ by method ({', '.join(names)}){same}."]


def cells_note(frame: "pd.DataFrame", by: Sequence[str]) -> list[str]:
    """Warn of cells that stand side by side and differ in more than what the table is about."""
    mixed = [key for key in _SHOWN if key not in by and differs(frame, key)]
    return [f"Caution: the cells differ in {shorten(mixed)} too; narrow them down with --where."] if mixed else []


def seeds_note(frame: "pd.DataFrame", by: Sequence[str]) -> list[str]:
    """Warn of rows that fold more than seeds: settings that differ inside a row, a seed that occurs twice in one."""
    groups = [group for _, group in frame.groupby(list(by), dropna=False, sort=False)]
    candidates = ("method", "topology", *_SHOWN, "settings", "lr", "nodes", "workers")
    mixed = [key for key in candidates if key not in by and any(differs(group, key) for group in groups)]
    if mixed:
        return [f"Caution: some means are over runs that differ in {shorten(mixed)}, not only in the seed."]
    if any(group["seed"].duplicated().any() for group in groups):
        return [
            "Caution: some means hold a seed twice; their runs differ in a setting that no summary names. "
            "Narrow them down by experiment or --where."
        ]
    return []


def diverged_note(frame: "pd.DataFrame") -> list[str]:
    """Which runs have diverged, for a mean with one of them is none."""
    lost = frame[frame["diverged_at"].notna()].to_dict("records") if "diverged_at" in frame else []
    if not lost:
        return []
    which = shorten([f"{row['method']} seed {row['seed']} at step {row['diverged_at']:g}" for row in lost], 4)
    return [f"Diverged: {len(lost)} of {len(frame)} runs ({which}); --where diverged_at=null leaves them out."]


def _holds_numbers(column: "pd.Series[Any]") -> bool:
    present = [value for value in column if value is not None]
    return bool(present) and all(isinstance(value, int | float) and not isinstance(value, bool) for value in present)
