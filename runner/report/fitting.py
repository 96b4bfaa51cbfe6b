"""Fit a figure's panels and texts into a given size, such as one column of a paper."""

import itertools
import math

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.text import Text

from distsgd.runner.report.looks import font_points, text_inches
from distsgd.runner.report.naming import for_a_figure

_LEAST_COLUMN_INCHES = 1.5  # for a panel and its share of the y axis
_Y_AXIS_INCHES = 0.55


def fit_width(figure: Figure) -> None:
    """Arrange the panels in as many columns as fit, and adapt their fonts, markers and labels."""
    width = figure.get_figwidth()
    points = font_points(width)
    columns = _arrange(figure, max(1, int(width / _LEAST_COLUMN_INCHES)))
    y_axes = sum(bool(axis.get_yticklabels()) for axis in figure.axes[:columns])
    for axis in figure.axes:
        axis.tick_params(which="both", labelsize=points)
        axis.yaxis.label.set_fontsize(points)
        for text in (axis.title, axis.xaxis.label):
            text.set_fontsize(points)
            _wrap(text, (width - y_axes * _Y_AXIS_INCHES) / columns)
        for line in axis.lines:
            line.set(markersize=line.get_markersize() * points / 9, linewidth=line.get_linewidth() * points / 9)


def fit_labels(figure: Figure) -> None:
    """Wrap the y labels, and drop ticks whose labels would touch. The figure must have been laid out."""
    for axis in figure.axes:
        _wrap(axis.yaxis.label, axis.bbox.height / figure.dpi)
    figure.draw_without_rendering()
    for axis in figure.axes:
        _thin_ticks(axis)


def _arrange(figure: Figure, most: int) -> int:
    """Return the number of columns."""
    panels = figure.axes
    grid = panels[0].get_gridspec()
    assert grid is not None
    if grid.ncols <= most:
        return grid.ncols
    grid = figure.add_gridspec(math.ceil(len(panels) / most), most)
    label = panels[0].get_ylabel()
    for number, axis in enumerate(panels):
        begins_row = number % most == 0
        axis.set_subplotspec(grid[number])
        axis.set_ylabel(label if begins_row else "")
        axis.tick_params(labelleft=begins_row or not axis.get_shared_y_axes().joined(axis, panels[0]))
    return most


def _wrap(text: Text, inches: float) -> None:
    words = text.get_text().replace("\n", " ")
    for characters in range(len(words), 0, -1):
        text.set_text(for_a_figure(words, characters))
        if text_inches(text.get_text(), float(text.get_fontsize())) <= inches:
            return


def _thin_ticks(axis: Axes) -> None:
    low, high = sorted(axis.get_xlim())
    labels = [label for label in axis.get_xticklabels() if low <= label.get_position()[0] <= high]
    boxes = [label.get_window_extent().padded(2) for label in labels]
    step = 1
    while any(left.overlaps(right) for left, right in itertools.pairwise(boxes[::step])):
        step += 1
    if step > 1:
        kept = labels[::step]
        axis.set_xticks([label.get_position()[0] for label in kept], [label.get_text() for label in kept])
