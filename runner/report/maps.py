"""Draw where a claim about time holds. scripts/map_claims.py computes the maps, and the showcase keeps them."""

import math
import textwrap
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

lazy import matplotlib as mpl
lazy from matplotlib.axes import Axes
lazy from matplotlib.figure import Figure
lazy from matplotlib.lines import Line2D
lazy from matplotlib.patches import Patch, Rectangle

from distsgd.runner.report.looks import STYLE
from distsgd.runner.runs.files import read_json

LOOKS = {  # the sign repeats the colour, for readers who cannot see it
    "holds": ("#A6DCC8", "✓"),
    "undecided": ("#E3E3E3", "?"),
    "does not hold": ("#F5C39E", "✗"),
}
_MARK: dict[str, Any] = {"color": "#6FB1F2", "marker": "o", "markeredgewidth": 0}  # light, to show the text
Span = tuple[float, float]


@dataclass(frozen=True)
class Panel:
    """The verdicts for one kind of software."""

    title: str
    rows: list[Any]  # gradient times in ms, or the names of a system's cases
    cells: list[list[tuple[str, str]]]  # (verdict, a number to show) for each row and column
    mark: tuple[Span, Span] | None = None  # the system's bandwidths and gradient times


@dataclass(frozen=True)
class Map:
    claim: str
    columns: list[float]  # bandwidths in Gbit/s, or numbers of nodes
    by_nodes: bool
    shows: str  # what the number in a cell is
    panels: list[Panel]


def file_of(showcase: Path, claim: str) -> Path:
    return showcase / "maps" / f"{claim}.json"


def load(showcase: Path, claim: str) -> Map | None:
    """Read a claim's map, if the showcase has one."""
    if not (content := read_json(file_of(showcase, claim))):
        return None
    content["panels"] = [Panel(**panel) for panel in content["panels"]]
    return Map(**content)


def draw(region: Map) -> Figure:
    with mpl.rc_context(STYLE | {"axes.grid": False}):
        rows = [len(panel.rows) for panel in region.panels]
        if region.by_nodes:
            figure = Figure(figsize=(7.5, 1.3 + 0.4 * (sum(rows) + len(rows))), layout="constrained")
            axes = figure.subplots(len(rows), sharex=True, height_ratios=rows)
        else:
            figure = Figure(figsize=(0.6 + 3.45 * len(rows), 1.8 + 0.36 * rows[0]), layout="constrained")
            axes = figure.subplots(1, len(rows), sharey=True)
            axes[0].set_ylabel("time per gradient (ms)")
        for axis, panel in zip(axes, region.panels, strict=True):
            _draw_panel(axis, panel, region)
            axis.label_outer()
        keys: list[Any] = [Patch(color=colour, label=f"{sign} {name}") for name, (colour, sign) in LOOKS.items()]
        if not region.by_nodes:
            keys.append(Line2D([], [], linewidth=0, markersize=10, label="the system, or its range", **_MARK))
        figure.legend(handles=keys, loc="outside lower center", ncols=len(keys))
        figure.suptitle(f"Where {region.claim} holds. Cells: {region.shows}", fontsize=10)
    return figure


def _draw_panel(axis: Axes, panel: Panel, region: Map) -> None:
    for y, row in enumerate(panel.cells):
        for x, (verdict, number) in enumerate(row):
            colour, sign = LOOKS[verdict]
            axis.add_patch(Rectangle((x - 0.5, y - 0.5), 1, 1, facecolor=colour, edgecolor="white"))
            axis.text(x, y, f"{sign} {number}", ha="center", va="center", fontsize=7.5, zorder=4)
    axis.set(xlim=(-0.5, len(region.columns) - 0.5), ylim=(-0.5, len(panel.rows) - 0.5))
    axis.set_xlabel("nodes" if region.by_nodes else "bandwidth between nodes (Gbit/s)")
    axis.set_title("\n".join(textwrap.fill(line, 80 if region.by_nodes else 48) for line in panel.title.splitlines()))
    axis.title.set_fontsize(9)
    axis.set_xticks(range(len(region.columns)), [f"{each:g}" for each in region.columns])
    axis.set_yticks(range(len(panel.rows)), [each if region.by_nodes else f"{each:.4g}" for each in panel.rows])
    axis.tick_params(length=0)
    axis.spines[:].set_visible(False)
    if panel.mark is not None:
        left, right = (_place(each, region.columns) for each in panel.mark[0])
        low, high = (_place(each, panel.rows) for each in panel.mark[1])
        across, up = [left, right, right, left, left], [low, low, high, high, low]
        axis.plot(across, up, linewidth=11, markersize=17, zorder=3, clip_on=False, **_MARK)


def _place(value: float, grid: Sequence[float]) -> float:
    """Return where a value lies on a logarithmic axis whose whole positions are the grid's points."""
    index = max(0, sum(point <= value for point in grid[:-1]) - 1)
    return index + math.log(value / grid[index]) / math.log(grid[index + 1] / grid[index])
