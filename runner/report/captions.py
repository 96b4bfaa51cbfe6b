"""The texts of figures: titles, captions and the labels of panels."""

from collections.abc import Sequence

from distsgd.runner.report import frames
from distsgd.runner.report.derived import Frame, records
from distsgd.runner.runs.order import Key, grouped, in_order


def split_panels(frame: Frame, keys: Sequence[str], quantity: str) -> dict[str, list[Key]]:
    """Return the lines of each panel, by a suffix for the panel's axis label.

    Times on different clocks never share an axis. Nor do times or bytes that are modelled for different models.
    """
    kinds = {}
    for line, (*_, run) in grouped(records(frame), keys).items():
        by_quantity = {"time": (run["clock"], run.get("time_as_for")), "bytes_sent": (None, frames.bytes_as_for(run))}
        kinds[line] = by_quantity.get(quantity, (None, None))
    panels, distinct = {}, in_order(set(kinds.values()))
    for clock, model in distinct:
        suffix = f", {clock} clock" if clock else ""
        if len(distinct) > 1 and any(modelled for _, modelled in distinct):
            suffix += f",\nmodelled for {model}" if model else ",\nfor the trained model"
        panels[suffix] = [line for line in kinds if kinds[line] == (clock, model)]
    return panels


def task_of(frame: Frame) -> str:
    """Name the dataset and the model."""
    return frames.setting_sentence(frame, set(frame.columns) - {"dataset", "model"}) or "time only"


def timed_of(frame: Frame) -> str:
    """Name the models that the times refer to: first the modelled ones, then the trained ones."""
    if "time_as_for" not in frame:
        return task_of(frame)
    own = frame["time_as_for"].isna()
    return "; ".join(sorted(frame["time_as_for"][~own].unique()) + ([task_of(frame[own])] if own.any() else []))


def shared_settings(frame: Frame, keys: Sequence[str]) -> str:
    """List the settings that neither the title nor the legend shows."""
    text = frames.setting_sentence(frame, {"dataset", "model", *(key for key in keys if frames.differs(frame, key))})
    return f"{text[:1].upper()}{text[1:]}."


def caption_of(frame: Frame, keys: Sequence[str], explanation: str, x: str) -> str:
    modelled = frames.time_notes(records(frame), ["bytes" if x == "bytes_sent" else "time"])
    return "\n".join([shared_settings(frame, keys), explanation, *modelled, *frames.optimizers_note(frame)])


def caption_of_means(frame: Frame, keys: Sequence[str], counts: Sequence[int], spread: str, x: str = "nodes") -> str:
    """Write the caption for means over `counts` runs. `spread` names what shows their range, if anything does."""
    fewest, most = min(counts), max(counts)
    text = f"Mean over n = {most if fewest == most else f'{fewest} to {most}'} runs"
    text += f"; {spread} show the minimum and maximum." if spread else "."
    text += " Not all means use the same seeds." if fewest < most else ""
    caption = caption_of(frame, keys, text if most > 1 else "Each value comes from one run (n = 1).", x)
    return "\n".join([caption, *frames.seeds_note(frame, keys)])
