"""Adjust a figure for a paper: its size, title, axis limits and legend."""

import math
from collections.abc import Sequence
from dataclasses import dataclass

import matplotlib as mpl
from matplotlib.figure import Figure

from distsgd.runner.errors import ConfigError
from distsgd.runner.report.looks import STYLE, add_legend, fill_title, lacking_height
from distsgd.runner.runs.order import unknown_name


@dataclass(frozen=True)
class Finish:
    """The changes to a figure. None changes nothing."""

    size: tuple[float, float] | None = None  # inches
    title: str | None = None  # "" removes the title
    lines: Sequence[str] = ()  # legend entries that come first: "sgp, 8 nodes", or "sgp, 8 nodes=SGP" to rename one
    x: tuple[float | None, float | None] | None = None
    y: tuple[float | None, float | None] | None = None
    has_caption: bool = True


@mpl.rc_context(STYLE)
def finish(figure: Figure, wanted: Finish) -> str:
    """Apply the changes to the figure, and return its caption."""
    [legend] = figure.legends
    caption, names = " ".join(legend.get_title().get_text().split()), _legend_names(figure, wanted.lines)
    if wanted.size:
        figure.set_size_inches(*wanted.size)
    if wanted.size or wanted.title is not None:
        title = figure.get_suptitle().replace("\n", " ") if wanted.title is None else wanted.title
        figure.suptitle(fill_title(figure, title), fontsize=11, fontweight="bold", x=0.01, ha="left")
    if wanted.x and len({axis.get_xlabel() for axis in figure.axes}) > 1:
        raise ConfigError("--xlim", ..., "the panels have several x axes", "choose one with --x epoch or --x time")
    for axis in figure.axes:
        for name, scale, limits in (("xlim", axis.get_xscale(), wanted.x), ("ylim", axis.get_yscale(), wanted.y)):
            if limits and scale == "log" and any(end is not None and end <= 0 for end in limits):
                raise ConfigError(f"--{name}", ..., "this axis is logarithmic, so its limits must be positive")
            if limits:
                axis.set(**{name: limits})
    if wanted.lines or wanted.size or not wanted.has_caption:
        legend.remove()
        add_legend(figure, figure.axes, caption if wanted.has_caption else "", names)
    if wanted.size and (lacking := lacking_height(figure)):
        width, height = wanted.size
        enough = math.ceil(10 * (height + lacking)) / 10
        remedy = f"use --size {width:g}x{enough:g}, fewer lines with --where, or shorter names with --line"
        raise ConfigError("--size", f"{width:g}x{height:g}", f"is too small for a legend of {len(names)} lines", remedy)
    return caption


def _legend_names(figure: Figure, asked: Sequence[str]) -> dict[str, str]:
    """Map each line's label to its new name, in the new order."""
    labels = dict.fromkeys(label for axis in figure.axes for label in axis.get_legend_handles_labels()[1])
    names = {}
    for entry in asked:
        label = max((label for label in labels if f"{entry}=".startswith(f"{label}=")), key=len, default=None)
        if label is None:
            raise unknown_name("--line", entry, labels)
        names[label] = entry[len(label) + 1 :] or label
    return names | {label: label for label in labels if label not in names}
