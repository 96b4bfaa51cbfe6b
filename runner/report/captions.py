"""The texts of figures: titles, captions and the labels of panels."""

from collections.abc import Sequence

from distsgd.runner.report import frames
from distsgd.runner.report.derived import Frame, column_of
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.order import Key, grouped, in_order

ESTIMATED_BYTES = (
    "Caution: some runs recorded only their total bytes. Their last point is exact; the others assume that every step "
    "sends the same amount."
)
COST_KEYS = ("cost", "time_as_for")
_CENTRE = "The centre is the central model, such as a server's. The mean model is the average of the workers' models."


def line_keys(frame: Frame) -> list[str]:
    """Return the keys that define a point against nodes. Batch sizes that follow from the nodes are left out."""
    keys = frames.row_keys(frame, ("method", "nodes"))
    for key in ("global_batch_size", "batch_size"):
        others = [other for other in keys if other != key]
        if not frames.differs(frame, key, others, null_counts=True):
            keys = others
    return keys


def kinds_of(frame: Frame, keys: Sequence[str], x: str) -> dict[Key, Key]:
    """Return each line's clock, and the model that its times or bytes refer to. Different kinds never share an axis."""

    def kind(run: Row) -> Key:
        if x == "time":
            return run["clock"], run.get("time_as_for")
        return None, frames.bytes_as_for(run) if x == "bytes_sent" else None

    return {line: kind(runs[-1]) for line, runs in grouped(frame, keys).items()}


def split_panels(frame: Frame, keys: Sequence[str], quantity: str) -> dict[str, list[Key]]:
    """Return the lines of each panel, by a suffix for the panel's axis label."""
    of_lines, panels = kinds_of(frame, keys, quantity), {}
    kinds = in_order({*of_lines.values()})
    for clock, model in kinds:
        suffix = f", {clock} clock" if clock else ""
        if len(kinds) > 1 and any(modelled for _, modelled in kinds):
            suffix += f",\nmodelled for {model}" if model else ",\nfor the trained model"
        panels[suffix] = [line for line, kind in of_lines.items() if kind == (clock, model)]
    return panels


def cost_titles(frame: Frame, keys: Sequence[str]) -> dict[Key, str]:
    """Return the title of each line's panel, if the runs have several costs and each has its own panel of time."""
    if not all(run.get("time_as_for") for run in frame) or keys[0] not in ("method", "algorithm"):
        return {}
    panels, costs = grouped(frame, ["time_as_for"]), grouped(frame, COST_KEYS)
    if frames.differs(frame, "clock") or not 1 < len(panels) == len(costs) == len(column_of(frame, "cost")):
        return {}
    return {line: f"cost={run['cost']}" for line, (run, *_) in grouped(frame, keys).items()}


def task_of(frame: Frame) -> str:
    """Name the dataset and the model, or the problem."""
    frame = [row | {"dataset": row.get("data")} if row.get("dataset") == "huggingface" else row for row in frame]
    return frames.setting_sentence(frame, {*frame[0]} - {"dataset", "model", "problem"}) or "time only"


def timed_of(frame: Frame) -> str:
    """Name the models that the times refer to: first the modelled ones, then the trained ones."""
    own = [run for run in frame if run.get("time_as_for") is None]
    return "; ".join(sorted(column_of(frame, "time_as_for")) + ([task_of(own)] if own else []))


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
    for (method,), runs in grouped(frame, keys[:1]).items():
        first, *others = ([each for key in hidden for each in (run.get(key) or "").split(", ")] for run in runs)
        if shared := [each for each in first if each and all(each in other for other in others)]:
            sentences.append(f"{method} has {', '.join(shared)}.")
    return [" ".join(sentences)] if sentences else []


def caption_of(frame: Frame, keys: Sequence[str], told: Sequence[str], x: str | None = None) -> str:
    """Write a caption. The sentences in `told` explain the lines or points."""
    modelled = frames.time_notes(frame, ["bytes" if x == "bytes_sent" else "time"])
    if not {"method", "algorithm"} & {*keys} and len(methods := column_of(frame, "method")) == 1:
        told = [f"All runs use {methods[0]}.", *told]
    if "evaluated_model" in keys and {"centre", "mean"} <= {*frames.evaluated(frame)}:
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
