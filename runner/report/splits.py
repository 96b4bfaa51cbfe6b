"""The figure of a split: how many samples of each class each worker or client has."""

from collections.abc import Mapping
from typing import Any

lazy import matplotlib as mpl
lazy from matplotlib.figure import Figure
lazy from matplotlib.ticker import MaxNLocator
lazy from numpy.typing import NDArray

from distsgd.runner.report.looks import STYLE
from distsgd.runner.report.naming import word_by_word

PER_ROW = 3


def draw_splits(counts: Mapping[str, NDArray[Any]], owner: str = "worker") -> Figure:
    """Draw a panel for each title, from its counts (workers, classes). All panels share one scale of colours."""
    columns = min(len(counts), PER_ROW)
    rows = -(-len(counts) // columns)
    most = max(each.max() for each in counts.values())
    with mpl.rc_context(STYLE | {"axes.grid": False}):
        figure = Figure(figsize=(3.4 * columns + 1, 2.8 * rows), layout="constrained")
        axes = [*figure.subplots(rows, columns, squeeze=False).flat]
        for axis, (title, table) in zip(axes, counts.items(), strict=False):
            image = axis.imshow(table.T, cmap="Blues", vmin=0, vmax=most, origin="lower", aspect="auto")
            axis.set_title(word_by_word(title), fontsize=9)
            axis.set(xlabel=owner, ylabel="class")
            axis.xaxis.set_major_locator(MaxNLocator(8, integer=True))
            axis.yaxis.set_major_locator(MaxNLocator(10, integer=True))
        for axis in axes[len(counts) :]:
            axis.remove()
        figure.colorbar(image, ax=axes[: len(counts)], label="training samples")
    return figure
