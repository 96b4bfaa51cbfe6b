"""How figures look: colours, markers and line styles, labels, panels, and the legend below them."""

import textwrap
import warnings
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from distsgd.runner.report import frames
from distsgd.runner.runs.metrics import EVALUATED, header_of

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

STYLE: dict[Any, Any] = {
    "font.size": 9,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.grid": True,
    "grid.color": "0.9",
    "grid.linewidth": 0.6,
    "lines.linewidth": 1.5,
    "lines.markersize": 4,
    "legend.frameon": False,
    "pdf.fonttype": 42,  # text stays text, in a font that can be searched and edited
    "svg.fonttype": "none",
    "svg.hashsalt": "distsgd",  # the same figure gets the same ids, and so the same bytes
    "savefig.dpi": 200,
}
"""Settings of matplotlib."""

# Okabe & Ito's palette, safe for colour-blind readers.
_BLUE, _RED, _GREEN, _ORANGE = "#0072B2", "#D55E00", "#009E73", "#E69F00"
_PINK, _SKY, _BLACK, _GREY = "#CC79A7", "#56B4E9", "#000000", "#999999"
_PALETTE = [_BLUE, _RED, _GREEN, _ORANGE, _PINK, _SKY, _BLACK, _GREY]
_OF_METHODS = {
    **dict.fromkeys(("sgp", "sasgd", "hier_avg", "diloco", "allreduce_then_diloco"), _BLUE),
    **dict.fromkeys(("allreduce", "k_avg", "lsgd", "async_lsgd"), _RED),
    **dict.fromkeys(("dpsgd", "local_sgd", "hier_sasgd", "qsr"), _GREEN),
    **dict.fromkeys(("gossip_push", "downpour", "slowmo", "adpsgd"), _ORANGE),
    **dict.fromkeys(("easgd", "eamsgd", "slowmo_sgp", "easgd_sync", "gossip_pga"), _PINK),
    **dict.fromkeys(("gossip_pull", "osgp", "noloco", "allreduce_then_noloco", "two_then_one_peer_sgp"), _SKY),
    "gradient_tracking": _ORANGE,
    **dict.fromkeys(("qg_dsgdm", "sparta"), _BLUE),
    **dict.fromkeys(("eager_diloco", "decoupled_momentum", "grouping_sgd"), _GREEN),
    **dict.fromkeys(("async_local_sgd", "muloco"), _PINK),
    "choco": _BLACK,
    "error_reset": _SKY,
    **dict.fromkeys(("async_sgd", "slowmo_osgp", "post_local_sgd", "streaming_diloco"), _BLACK),
    **dict.fromkeys(("sync_sgd", "bmuf", "allreduce_then_sgp"), _GREY),
}
"""A method's colour, and with it its marker, in all figures; where two of one colour meet, the later has another."""
_MARKERS = "osD^vPX*"
_PAPER_STYLES = {8: "--", 16: "-"}  # the SGP paper's line styles, by nodes
_STYLES: list[Any] = ["-", "--", ":", "-.", (0, (6, 1, 1, 1, 1, 1)), (0, (1, 4))]
DISTINCT = len(_PALETTE) * len(_STYLES)
"""More lines cannot be told apart."""
_FEW_POINTS = 20
_WIDE = 4.5
"""Inches; a figure for one column of a paper has smaller letters in its legend."""
_LOWEST = 0.9
"""Inches that a panel needs."""
_NARROW = 6
"""From end to end of a logarithmic axis: over less than that, 1, 2 and 5 of a decade may be one label or none."""
_WITHIN = 0.005
"""Of a panel: two lines that are so near to each other cannot be told apart."""
_MOST_WIDER, _MOST_ABOVE = 3.5, 3
"""Points by which a line that others hide is widened at most, and how many others that may be."""


class Labels:
    """Texts and looks of the lines: the line style by the nodes or else by the cluster, the colour by everything else.

    Where these are all the same, the style tells a method's variants from its plain form, so that a line shows through
    one that lies upon it.
    """

    def __init__(
        self,
        keys: Sequence[str],
        lines: Sequence[tuple[Any, ...]],
        among: Sequence[tuple[Any, ...]] = (),
    ) -> None:
        """
        Args:
            lines: values of keys.
            among: these lines and those that other figures of the same runs have beside them: colours and markers are
                shared out among all, so that a line has the same in each figure. None: the lines.

        Raises:
            ValueError: there are too many.
        """
        self.keys = list(keys)
        several = [len({line[i] for line in lines}) > 1 for i in range(len(keys))]
        self.named = [i for i, key in enumerate(keys) if several[i] or i == 0]
        self.texts = [self.text(line) for line in lines]
        self.by_style = next((key for key in ("nodes", "cluster") if key in keys), None)
        self.styled = sorted({self._styled(line) for line in lines} - {None})
        among = among or lines
        if len(lines) > DISTINCT:
            raise ValueError(f"{len(lines)} lines: more than can be told apart; narrow them down with --where")
        free = [colour for colour in _PALETTE if colour not in {_own_colour(self._who(line)) for line in among}]
        self.colours: dict[tuple[Any, ...], str] = {}
        for line in among:
            who = self._who(line)
            if who not in self.colours:
                own = _own_colour(who)
                use_own = own is not None and own not in self.colours.values()
                self.colours[who] = (
                    own if use_own and own else (free.pop(0) if free else _PALETTE[len(self.colours) % len(_PALETTE)])
                )
        self.variants = self._variants()

    def _variants(self) -> dict[tuple[Any, ...], int]:
        """A method's variants in turn, its plain form first; where a colour comes again, one that it has not had."""
        methods = list(dict.fromkeys(str(who[0]) for who in self.colours))
        plain = [method.partition(" (")[0] for method in methods]
        found: dict[tuple[Any, ...], int] = {}
        taken: set[tuple[str, int]] = set()
        for who, colour in self.colours.items():
            place = methods.index(str(who[0]))
            first = plain[:place].count(plain[place]) % len(_STYLES)
            others = [variant % len(_STYLES) for variant in range(first, first + len(_STYLES))]
            found[who] = next((variant for variant in others if (colour, variant) not in taken), first)
            taken.add((colour, found[who]))
        return found

    def _who(self, line: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple(value for key, value in zip(self.keys, line, strict=True) if key != self.by_style)

    def _styled(self, line: tuple[Any, ...]) -> Any:
        """The value that the line's style stands for."""
        return line[self.keys.index(self.by_style)] if self.by_style else None

    def text(self, line: tuple[Any, ...]) -> str:
        """`sgp (overlap=1), 8 nodes`."""
        return ", ".join(filter(None, (_words(self.keys[i], line[i]) for i in self.named)))

    def look(self, line: tuple[Any, ...], points: int = 1) -> dict[str, Any]:
        """Colour, line style and, where the points are few, marker."""
        who = self._who(line)
        colours = list(self.colours.values())[: list(self.colours).index(who) + 1]
        place = _PALETTE.index(self.colours[who]) + colours.count(self.colours[who]) - 1  # another where it comes again
        marker = _MARKERS[place % len(_MARKERS)] if points <= _FEW_POINTS else None
        style = self._style(self.variants[who], self._styled(line))
        return {"color": self.colours[who], "linestyle": style, "marker": marker}

    def _style(self, variant: int, styled: Any) -> Any:
        if len(self.styled) < 2 or styled is None:
            return _STYLES[variant]
        fixed = {n: _PAPER_STYLES[n] for n in self.styled if n in _PAPER_STYLES}
        if styled in fixed:
            return fixed[styled]
        others = [n for n in self.styled if n not in fixed]
        free = [style for style in _STYLES if style not in fixed.values()]
        return free[others.index(styled) % len(free)]


def _own_colour(who: tuple[Any, ...]) -> str | None:
    return _OF_METHODS.get(str(who[0]).partition(" (")[0])


_SPEAKS_FOR_ITSELF = ("method", "algorithm", "variant", "group", "experiment", "dataset", "model", "settings")


def _words(key: str, value: Any) -> str:
    if key == "time_as_for":
        return f"time as for {value}" if value else "time of what was trained"
    if value is None and key in frames.OF_VIRTUAL_RUNS:
        return ""  # of a real run, which the clock tells apart
    if value is None:
        return f"no {header_of(key)}"
    if key == "evaluated_model":
        return EVALUATED.get(value, str(value))
    if key in ("nodes", "workers"):
        return f"{value} {key if value != 1 else key[:-1]}"
    if key == "clock":
        return f"{value} clock"
    if isinstance(value, str):
        return value if key in _SPEAKS_FOR_ITSELF or not value else f"{header_of(key)} {value}"
    return f"{header_of(key)} {value:g}"


MOST_PANELS = 24
AS_WIDE_AS_BOLD = 13
"""Points of letters that take the room of bold ones of 11."""


def panels_of(count: int, labels: Labels, title: str, caption: str, sharey: bool = True) -> "tuple[Figure, list[Axes]]":
    from matplotlib.figure import Figure

    if count > MOST_PANELS:
        raise ValueError(f"{count} panels: more than can be read; narrow them down with --where")
    columns = min(count, 4)
    height = -(-count // columns)
    width = {1: 5.6, 2: 8.0}.get(count, 3.7 * columns)
    lines = _fill(title, width, AS_WIDE_AS_BOLD).count("\n") + _fill(caption, width, 8).count("\n")
    entries = [_entry(text, width) for text in labels.texts]
    rows = -(-len(entries) // _columns(width, entries)) + sum(entry.count("\n") for entry in entries)
    figure = Figure(figsize=(width, 3.0 * height + 0.19 * (lines + rows)), layout="constrained")
    figure.suptitle(_fill(title, width, AS_WIDE_AS_BOLD), fontsize=11, fontweight="bold", x=0.01, ha="left")
    axes = list(figure.subplots(height, columns, sharey=sharey, squeeze=False).flat)
    for axis in axes[count:]:
        axis.remove()
    return figure, axes[:count]


def show_spent(axis: "Axes", unit: str | None, logarithmic: bool) -> None:
    """An x axis of what was spent, with decimal prefixes; on a logarithmic one nothing stands where nothing was.

    Args:
        unit: of the numbers on it; None: the axis's label has it.
    """
    from matplotlib.ticker import EngFormatter, FuncFormatter, LogLocator, MaxNLocator, NullFormatter

    if logarithmic:
        axis.set_xscale("log", nonpositive="mask")
        axis.xaxis.set_minor_formatter(NullFormatter())
    low, high = axis.get_xlim()
    if logarithmic and high > _NARROW * low:
        axis.xaxis.set_major_locator(LogLocator(subs=(1, 2, 5) if high < 100 * low else (1,)))
    elif logarithmic or unit:  # labels with a unit are long
        axis.xaxis.set_major_locator(MaxNLocator(5, steps=[1, 2, 2.5, 5, 10]))
    plain = FuncFormatter(lambda value, _: f"{value:,g} {unit or ''}".strip())  # nobody counts in ks
    axis.xaxis.set_major_formatter(plain if unit in ("s", None) else EngFormatter(unit=unit))


def let_all_show(axis: "Axes") -> None:
    """Widen each line that lies below another all along, so that it is seen on both sides; once the axes stand.

    A line below more than `_MOST_ABOVE` others stays as it is: among so many it would not be seen anyway.
    """
    import numpy as np

    axis.autoscale_view()
    lines = [line for line in axis.lines if line.get_linestyle() != "None"]
    place = axis.transData + axis.transAxes.inverted()  # from data to shares of the panel
    with np.errstate(invalid="ignore"):
        courses = [place.transform(np.asarray(line.get_xydata(), dtype=float)) for line in lines]
    for number, (line, course) in enumerate(zip(lines, courses, strict=True)):
        seen = np.isfinite(course).all(axis=1)
        above = [other for other in courses[number + 1 :] if other.shape == course.shape and seen.any()]
        hidden_by = sum(bool((np.abs(other - course)[seen] <= _WITHIN).all()) for other in above)  # not by NaN
        if 1 <= hidden_by <= _MOST_ABOVE:
            width = line.get_linewidth() + min(2 * hidden_by, _MOST_WIDER)
            line.set(linewidth=width, alpha=0.5, solid_capstyle="butt")


def fill_title(figure: "Figure", title: str) -> str:
    """A title wrapped to the figure's width."""
    return _fill(title, float(figure.get_figwidth()), AS_WIDE_AS_BOLD)


def add_legend(figure: "Figure", axes: "Sequence[Axes]", caption: str, names: Mapping[str, str] | None = None) -> None:
    """One legend for all panels below them, the caption above its entries.

    Args:
        names: what its entries are called, by the lines' own labels, in their order; None: as these are.
    """
    width = float(figure.get_figwidth())
    points = 9 if width >= _WIDE else 7
    handles: dict[str, Any] = {}
    for axis in axes:
        for handle, text in zip(*axis.get_legend_handles_labels(), strict=True):
            handles.setdefault(text, handle)
    called = names or {text: text for text in handles}
    entries = [(_entry(name, width, points), handles[text]) for text, name in called.items()]
    legend = figure.legend(
        [handle for _, handle in entries],
        [name for name, _ in entries],
        loc="outside lower left",
        ncols=_columns(width, [name for name, _ in entries], points),
        fontsize=points,
        title=_fill(caption, width, 8),
        title_fontsize=8,
        alignment="left",
        handlelength=3,
    )
    legend.get_title().set_color("0.35")


def _entry(text: str, width: float, points: int = 9) -> str:
    """A line's name in the legend, wrapped; the line itself takes the room of about 8 characters."""
    return textwrap.fill(text, _characters(width, points) - 8)


def _fill(text: str, width: float, points: int) -> str:
    """Each line of the text wrapped to a width in inches."""
    return "\n".join(textwrap.fill(line, _characters(width, points)) for line in text.split("\n"))


def _characters(width: float, points: int) -> int:
    """About how many characters of a font of so many points fit into so many inches."""
    return int(width * 72 / points / 0.58)


def _columns(width: float, texts: Sequence[str], points: int = 9) -> int:
    return max(1, int(_characters(width, points) / (max(map(len, texts)) + 8)))


def lacking_height(figure: "Figure") -> float:
    """By how many inches the figure is too low to show anything beside its legend and title."""
    with warnings.catch_warnings(record=True) as told:  # where there is no room at all, nothing is laid out
        warnings.simplefilter("always")
        figure.draw_without_rendering()
    if not told:
        height = min(axis.get_position().height for axis in figure.axes) * figure.get_figheight()
        return max(0.0, _LOWEST - height)
    [legend] = figure.legends
    return max(0.1, legend.get_window_extent().height / figure.dpi + _LOWEST + 0.8 - figure.get_figheight())
