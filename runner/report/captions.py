"""The texts of figures: titles, captions and the labels of panels."""

from collections.abc import Sequence

from distsgd.runner.report import frames
from distsgd.runner.report.derived import Frame, records
from distsgd.runner.runs.order import Key, grouped, in_order

ESTIMATED_BYTES = (
    "Caution: some runs recorded only their total bytes. Their last point is exact; the others assume that every step "
    "sends the same amount."
)
COST_KEYS = ("cost", "time_as_for")
_CENTRE = "The centre is the server's model. The mean model is the average of the workers' models."


def lines_of(frame: Frame, keys: Sequence[str]) -> list[Key]:
    """Return the values of `keys` for each line of a figure."""
    return list(grouped(records(frame), keys))


def line_keys(frame: Frame) -> list[str]:
    """Return the keys that define a point against nodes. Batch sizes that follow from the nodes are left out."""
    keys = frames.row_keys(frame, ("method", "nodes"))
    for key in ("global_batch_size", "batch_size"):
        others = [other for other in keys if other != key]
        if not frames.differs(frame, key, others, null_counts=True):
            keys = others
    return keys


class Kinds:
    """The clock of each line, and the model that its times or bytes refer to. Different kinds never share an axis."""

    def __init__(self, frame: Frame, keys: Sequence[str], x: str = "time") -> None:
        self.of: dict[Key, Key] = {}
        for line, (*_, run) in grouped(records(frame), keys).items():
            by_axis = {"time": (run["clock"], run.get("time_as_for")), "bytes_sent": (None, frames.bytes_as_for(run))}
            self.of[line] = by_axis.get(x, (None, None))
        self.kinds = in_order(set(self.of.values()))

    def text(self, kind: Key) -> str:
        clock, model = kind
        suffix = f", {clock} clock" if clock else ""
        if len(self.kinds) > 1 and any(modelled for _, modelled in self.kinds):
            suffix += f",\nmodelled for {model}" if model else ",\nfor the trained model"
        return suffix


def split_panels(frame: Frame, keys: Sequence[str], quantity: str) -> dict[str, list[Key]]:
    """Return the lines of each panel, by a suffix for the panel's axis label."""
    found, lines = Kinds(frame, keys, quantity), lines_of(frame, keys)
    return {found.text(kind): [line for line in lines if found.of[line] == kind] for kind in found.kinds}


def cost_titles(frame: Frame, keys: Sequence[str]) -> dict[Key, str]:
    """Return the title of each line's panel, if the runs have several costs and each has its own panel of time."""
    runs, lines = records(frame), grouped(records(frame), keys)
    if not all(run.get("time_as_for") for run in runs) or keys[0] not in ("method", "algorithm"):
        return {}
    panels, costs = grouped(runs, ["time_as_for"]), grouped(runs, COST_KEYS)
    if frames.differs(frame, "clock") or not 1 < len(panels) == len(costs) == frame["cost"].nunique():
        return {}
    return {line: f"cost={run['cost']}" for line, (run, *_) in lines.items()}


def task_of(frame: Frame) -> str:
    """Name the dataset and the model, or the problem."""
    return frames.setting_sentence(frame, set(frame.columns) - {"dataset", "model", "problem"}) or "time only"


def timed_of(frame: Frame) -> str:
    """Name the models that the times refer to: first the modelled ones, then the trained ones."""
    if "time_as_for" not in frame:
        return task_of(frame)
    own = frame["time_as_for"].isna()
    return "; ".join(sorted(frame["time_as_for"][~own].unique()) + ([task_of(frame[own])] if own.any() else []))


def shared_settings(frame: Frame, keys: Sequence[str]) -> str:
    """List the settings that neither the title nor the legend shows."""
    in_legend = [key for key in keys if frames.differs(frame, key)]
    text = frames.setting_sentence(frame, {"dataset", "model", "problem", *in_legend})
    return f"{text[:1].upper()}{text[1:]}."


def unnamed_settings(frame: Frame, keys: Sequence[str]) -> list[str]:
    """Name the settings that all runs of one method share, if neither the legend nor `shared_settings` has them."""
    if keys[0] not in ("method", "algorithm"):
        return []
    hidden = [] if {"method", "variant"} & {*keys} else ["variant"]
    hidden += [] if "settings" in keys else ["settings"]
    sentences = []
    for (method,), runs in grouped(records(frame), keys[:1]).items():
        first, *others = ([each for key in hidden for each in (run.get(key) or "").split(", ")] for run in runs)
        if shared := [each for each in first if each and all(each in other for other in others)]:
            sentences.append(f"{method} has {', '.join(shared)}.")
    return [" ".join(sentences)] if sentences else []


def caption_of(frame: Frame, keys: Sequence[str], told: Sequence[str], x: str | None = None) -> str:
    """Write a caption. The sentences in `told` explain the lines or points."""
    modelled = frames.time_notes(records(frame), ["bytes" if x == "bytes_sent" else "time"])
    if not {"method", "algorithm"} & {*keys} and len(methods := frame["method"].unique()) == 1:
        told = [f"All runs use {methods[0]}.", *told]
    if "evaluated_model" in keys and {"centre", "mean"} <= {*frames.evaluated(records(frame))}:
        told = [*told, _CENTRE]
    return "\n".join([shared_settings(frame, keys), *told, *modelled, *frames.optimizers_note(frame)])


def caption_of_means(frame: Frame, keys: Sequence[str], counts: Sequence[int], spread: str, x: str = "nodes") -> str:
    """Write the caption for means over `counts` runs. `spread` names what shows their range, if anything does."""
    fewest, most = min(counts), max(counts)
    text = f"Mean over n = {most if fewest == most else f'{fewest} to {most}'} runs"
    text += f"; {spread} show the minimum and maximum." if spread else "."
    text += " Not all means use the same seeds." if fewest < most else ""
    text = text if most > 1 else "Each value comes from one run (n = 1)."
    return caption_of(frame, keys, [text], x)
