"""Draw published values beside our lines. Colour and shape show the method, and a sign inside shows the source."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

lazy from matplotlib.axes import Axes
lazy from matplotlib.markers import MarkerStyle
lazy from matplotlib.path import Path

from distsgd.runner.report.labels import Labels
from distsgd.runner.runs.order import Key

PUBLISHED = ", published ("  # the label of a published value has this between its method and its source
_LIKE_OURS = "A published value has the colour and shape of our line for its method."
_SIGNS = {  # the sign inside the markers of each source, and how the caption calls it
    "": "Hollow markers",
    "+": "Markers with a plus",
    "x": "Markers with a cross",
    "|": "Markers with a vertical bar",
    "_": "Markers with a horizontal bar",
}


@dataclass(frozen=True)
class Mark:
    """A published value, drawn as a hollow marker."""

    method: str
    nodes: int
    value: float  # in the unit of summaries
    source: str
    cost: str | None = None  # it appears only in a panel of this cost, or of real runs
    note: str = ""  # for the caption, if the figure has simulated runs of that cost
    origin: str = ""  # for the caption: where the value is, and what setting it is for

    @property
    def label(self) -> str:
        return f"{self.method}{PUBLISHED}{self.source})"

    def line_among(self, lines: Sequence[Key]) -> Key | None:
        """Return our line for the same method, or else for a variant of it with the same overlap."""
        variants = [line for line in lines if _family(str(line[0])) == _family(self.method)]
        return min(variants, key=lambda line: line[0] != self.method, default=None)


def _family(method: str) -> tuple[str, list[str]]:
    return method.partition(" (")[0], re.findall(r"\boverlap=[1-9]\d*", method)


def signs_of(marks: Sequence[Mark]) -> dict[str, str]:
    """Return the sign of each source."""
    sources = dict.fromkeys(mark.source for mark in marks)
    if len(sources) > len(_SIGNS):
        raise LookupError(f"a figure can tell {len(_SIGNS)} published sources apart, and this one has {len(sources)}")
    return dict(zip(sources, _SIGNS, strict=False))


def explain_marks(marks: Sequence[Mark]) -> list[str]:
    """Return the caption's sentences on the sources of the marks."""
    signs = signs_of(marks)
    sources = (f"{_SIGNS[signs[mark.source]]} are the values of {mark.source}{mark.origin}." for mark in marks)
    return [*dict.fromkeys(sources), _LIKE_OURS] if marks else []


def draw_marks(
    axis: Axes,
    marks: Sequence[Mark],
    lines: Sequence[Key],
    labels: Labels,
    *,
    signs: dict[str, str],
    scale: float,
    joined: bool,
) -> None:
    """Draw the marks of the methods that have one of these lines."""
    for label in dict.fromkeys(mark.label for mark in marks):
        own = [mark for mark in marks if mark.label == label]
        if line := own[0].line_among(lines):
            look: dict[str, Any] = labels.look(line) | {"markerfacecolor": "none", "linewidth": 0.8, "zorder": 3}
            sign = signs[own[0].source]
            look["marker"] = _with_sign(look["marker"], sign)
            look["markersize"] = 12 if sign else 8  # so equal values of two sources do not cover each other
            look["markeredgewidth"] = 0.7 if sign else 1
            look["linestyle"] = ":" if joined and len(own) > 1 else "none"
            axis.plot([mark.nodes for mark in own], [mark.value * scale for mark in own], label=label, **look)


def _with_sign(marker: str, sign: str) -> Any:
    if not sign:
        return marker
    parts = map(MarkerStyle, (marker, sign))
    return Path.make_compound_path(*(part.get_path().transformed(part.get_transform()) for part in parts))
