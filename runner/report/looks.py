"""Choose the colours, markers, line styles, labels, panels and legends of figures."""

import copy
import math
import re
import textwrap
import warnings
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from distsgd.runner.errors import ConfigError, require
from distsgd.runner.report import frames
from distsgd.runner.report.naming import Names, for_a_figure, name_of
from distsgd.runner.report.short_names import PUBLISHED
from distsgd.runner.runs.metrics import EVALUATED, header_of
from distsgd.runner.runs.order import natural_order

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

# Okabe & Ito's palette suits colour-blind readers. The methods listed here keep the colours of the published figures.
_PALETTE = {
    "#0072B2": "sgp sasgd hier_avg diloco allreduce_then_diloco qg_dsgdm sparta",  # blue
    "#D55E00": "allreduce k_avg lsgd async_lsgd",  # red
    "#009E73": "dpsgd local_sgd hier_sasgd qsr eager_diloco decoupled_momentum grouping_sgd split_local_sgd",  # green
    "#E69F00": "gossip_push downpour slowmo adpsgd gradient_tracking",  # orange
    "#CC79A7": "easgd eamsgd slowmo_sgp easgd_sync gossip_pga async_local_sgd muloco sparseloco d2",  # pink
    "#56B4E9": "gossip_pull osgp noloco allreduce_then_noloco two_then_one_peer_sgp error_reset",  # sky blue
    "#000000": "choco async_sgd slowmo_osgp post_local_sgd streaming_diloco relaysgd",  # black
    "#999999": "sync_sgd bmuf allreduce_then_sgp",  # grey
}
_OF_METHODS = {method: colour for colour, methods in _PALETTE.items() for method in methods.split()}
_FOR_NEW_METHODS = ["#332288", "#882255", "#999933", "#115522", "#9933CC", "#774411", "#EE3377"]  # chosen by name
_COLOURS = [*_PALETTE, *_FOR_NEW_METHODS]
_MARKERS = "osD^vPX*"
_MORE_MARKERS = "<>pdh1234"  # for a colour that has used up the others
_PAPER_STYLES = {8: "--", 16: "-"}  # the SGP paper's line styles, by nodes
_STYLES: list[Any] = ["-", "--", ":", "-.", (0, (6, 1, 1, 1, 1, 1)), (0, (1, 4))]
DISTINCT = len(_PALETTE) * len(_STYLES)  # the most lines that a reader can tell apart
MOST_PANELS = 24
_MOST_MARKERS = 20  # per line
_NARROW_FIGURE_INCHES = 4.5  # a narrower figure, such as one column of a paper, gets a smaller legend font
_LEAST_PANEL_INCHES = 0.9
_LEAST_LOG_RATIO = 6  # a shorter logarithmic axis may have only one tick at 1, 2 or 5, or none
_OVERLAP = 0.005  # lines that are closer than this fraction of a panel look like one
_MOST_WIDENING_POINTS = 3.5
_MOST_LINES_ABOVE = 3  # a line that is hidden by more lines than this is not widened
LOG_RATIO = 6  # times or bytes that differ by more than this factor get a logarithmic axis
HEADROOM = 0.08  # above the highest line, as a share of the axis
AS_WIDE_AS_BOLD = 13  # bold 11-point text is as wide as regular text of this size

Line = tuple[Any, ...]  # the values of the keys that tell lines apart


@dataclass(frozen=True)
class Theme:
    """What the figures of a study share: the user's names, and the colour that each method has been given so far."""

    names: Names = field(default_factory=dict)
    colours: dict[Line, str] = field(default_factory=dict)

    def name(self, value: Any) -> str | None:
        """Return the user's name for the value of a setting."""
        name = name_of(self.names, f"{value:g}" if isinstance(value, float) else str(value))
        return name and for_a_figure(name)

    def words(self, key: str, value: Any) -> str:
        """Describe a setting, as in `8 nodes`."""
        return self.name(value) or _words(key, value)


class Labels:
    """The labels and looks of a figure's lines.

    The colour shows the method. Line style and marker show the settings in which a method's lines differ, such as the
    nodes. If there are none, the style shows a method's variant, so that overlapping lines stay visible.
    In a figure of one method, the colour shows all settings but the nodes, or else the cluster.
    `among` also lists the lines of related figures, so that a line looks the same in all of them.
    The keys in `hidden` change neither labels nor looks, because the panels show them.
    """

    def __init__(
        self,
        keys: Sequence[str],
        lines: Sequence[Line],
        among: Sequence[Line] = (),
        hidden: Sequence[str] = (),
        theme: Theme | None = None,
    ) -> None:
        self.keys = list(keys)
        self.theme = theme or Theme()
        self.shown = [i for i, key in enumerate(keys) if key not in hidden]
        if (count := len({tuple(line[i] for i in self.shown) for line in lines})) > DISTINCT:
            raise ConfigError(f"{count} lines", ..., "more than can be told apart", "select fewer with --where")
        self.named = [i for i in self.shown if i == 0 or len({line[i] for line in lines}) > 1]
        self.texts = [*dict.fromkeys(map(self.text, lines))]
        self.by_style = self._style_keys(among or lines)
        self.styled = sorted({*map(self._style_value, lines)} - {None}, key=_style_order)
        self.style_values = sorted({*map(self._style_value, among or lines)}, key=_style_order)
        self.colours = self._choose_colours([*dict.fromkeys(map(self._series, among or lines))])
        self.variants = self._variant_styles()

    def _style_keys(self, lines: Sequence[Line]) -> list[int]:
        """Return the indices of the keys that the line style shows."""
        sizes = [i for key in ("nodes", "cluster") for i in self.shown if self.keys[i] == key][:1]
        methods = {line[0] for line in lines}
        if self.keys[0] not in ("method", "algorithm") or len(methods) == 1:
            return sizes
        return [i for i in self.shown if i in sizes or len({(line[0], line[i]) for line in lines}) > len(methods)]

    def _choose_colours(self, series: Sequence[Line]) -> dict[Line, str]:
        """Give each series the colour that it has in earlier figures, or else its preferred one, or else a free one."""
        is_method = self.keys[0] in ("method", "algorithm") and len({each[:1] for each in series}) == len(series)
        memory = self.theme.colours if is_method else {}
        colours = {each: memory[each[:1]] for each in series if each[:1] in memory}
        preferred = {each: self._preferred_colour(each) for each in series}
        taken = {*preferred.values(), *colours.values()}
        free = (colour for colour in _PALETTE if colour not in taken)
        for number, (each, colour) in enumerate(preferred.items()):
            if each not in colours:
                is_free = colour is not None and colour not in colours.values()
                colours[each] = colour if colour and is_free else next(free, _COLOURS[number % len(_PALETTE)])
                memory[each[:1]] = colours[each]
        return {each: colours[each] for each in series}

    def _preferred_colour(self, series: Line) -> str | None:
        name = str(series[0] if series else "").partition(" (")[0]
        if name not in _OF_METHODS and self.keys[0] in ("method", "algorithm") and re.fullmatch(r"[\w./:-]+", name):
            return _FOR_NEW_METHODS[zlib.crc32(name.encode()) % len(_FOR_NEW_METHODS)]
        return _OF_METHODS.get(name)

    def _variant_styles(self) -> dict[Line, int]:
        """Give each variant of a method the next line style. Skip styles that are already used with its colour."""
        methods = list(dict.fromkeys(str(*series[:1]) for series in self.colours))
        names = [method.partition(" (")[0] for method in methods]
        styles: dict[Line, int] = {}
        for series, colour in self.colours.items():
            index = methods.index(str(*series[:1]))
            candidates = [(names[:index].count(names[index]) + i) % len(_STYLES) for i in range(len(_STYLES))]
            taken = {style for other, style in styles.items() if self.colours[other] == colour}
            styles[series] = next((style for style in candidates if style not in taken), candidates[0])
        return styles

    def _series(self, line: Line) -> Line:
        return tuple(line[i] for i in self.shown if i not in self.by_style)

    def _style_value(self, line: Line) -> Any:
        values = tuple(line[i] for i in self.by_style)
        is_size = len(values) == 1 and self.keys[self.by_style[0]] in ("nodes", "cluster")
        return values[0] if is_size else values or None

    def text(self, line: Line) -> str:
        """Return a label such as `sgp (overlap=1), 8 nodes`."""
        has_no = [i for i in self.named[1:] if (self.keys[i], line[i]) == ("topology", "none")]
        has_no += [i for i in self.named[1:] if "." in self.keys[i] and line[i] is None]
        return ", ".join(filter(None, (self.theme.words(self.keys[i], line[i]) for i in self.named if i not in has_no)))

    def look(self, line: Line, points: int = 1) -> dict[str, Any]:
        """Return the colour, line style and marker. Lines of one colour get different markers."""
        series, value = self._series(line), self._style_value(line)
        colour, style = self.colours[series], _STYLES[self.variants[series]]
        repeats = [*self.colours.values()][: [*self.colours].index(series)].count(colour)
        first = _COLOURS.index(colour) % len(_MARKERS)
        markers = _MARKERS[first:] + _MARKERS[:first] + _MORE_MARKERS
        values = self.style_values if value in self.style_values else [value]
        marker = markers[(repeats * len(values) + values.index(value)) % len(markers)]
        if len(self.styled) > 1 and value is not None:
            others = [each for each in self.styled if each not in _PAPER_STYLES]
            free = [each for each in _STYLES if each not in map(_PAPER_STYLES.get, self.styled)]
            style = _PAPER_STYLES.get(value) or free[others.index(value) % len(free)]
        look = {"color": colour, "linestyle": style, "marker": marker}
        if points <= _MOST_MARKERS:
            return look
        needs_marker = (repeats and len(self.styled) > 1) or len(self.styled) > len(_STYLES)  # its style repeats too
        return look | ({"markevery": 2 * points // _MOST_MARKERS} if needs_marker else {"marker": None})


def _style_order(value: Any) -> tuple[bool, list[Any]]:
    """Sort naturally. What has no value comes last, and so leaves the solid line to the others."""
    values = value if isinstance(value, tuple) else (value,)
    return None in values or "none" in values, [*map(natural_order, values)]


_SPEAKS_FOR_ITSELF = ("method", "algorithm", "variant", "group", "experiment", "dataset", "model", "settings")


def _words(key: str, value: Any) -> str:
    if key == "time_as_for":
        return f"time modelled for {value}" if value else "time of the trained model"
    if value is None:
        return "" if key in frames.OF_VIRTUAL_RUNS else f"no {header_of(key)}"  # the clock already marks a real run
    if key == "evaluated_model":
        return EVALUATED.get(value, str(value))
    if key in ("nodes", "workers"):
        return f"{value} {key if value != 1 else key[:-1]}"
    if key == "clock":
        return f"{value} clock"
    if (key, value) == ("method", "dpsgd"):  # unlike sgp, and unlike the D-PSGD in the SGP paper
        return "dpsgd (overlapped)"
    if isinstance(value, bool):
        return f"{header_of(key)} {str(value).lower()}"
    if isinstance(value, str):
        return value if key in _SPEAKS_FOR_ITSELF or not value else f"{header_of(key)} {value}"
    return f"{header_of(key)} {value:g}"


def panels_of(
    count: int, labels: Labels, title: str, caption: str, sharey: bool = True, per_row: int = 4
) -> "tuple[Figure, list[Axes]]":
    from matplotlib.figure import Figure

    require(count <= MOST_PANELS, f"{count} panels", ..., "more than can be read", "select fewer with --where")
    columns = min(count, per_row)
    height = -(-count // columns)
    width = {1: 5.6, 2: 8.0}.get(columns, 3.7 * columns)
    lines = _fill(title, width, AS_WIDE_AS_BOLD).count("\n") + _fill(caption, width, 8).count("\n")
    entries = [_entry(text, width) for text in labels.texts]
    rows = -(-len(entries) // _columns(width, entries)) + sum(entry.count("\n") for entry in entries)
    figure = Figure(figsize=(width, 3.0 * height + 0.19 * (lines + rows)), layout="constrained")
    figure.suptitle(fill_title(figure, title), fontsize=11, fontweight="bold", x=0.01, ha="left")
    axes = list(figure.subplots(height, columns, sharey=sharey, squeeze=False).flat)
    for axis in axes[count:]:
        axis.remove()
    return figure, axes[:count]


def show_spent(axis: "Axes", unit: str | None, logarithmic: bool) -> None:
    """Format an x axis of time, bytes or tokens. Pass no unit if the axis label has it. A log axis hides zeros."""
    from matplotlib.ticker import EngFormatter, FuncFormatter, LogLocator, MaxNLocator, NullFormatter

    if logarithmic:
        axis.set_xscale("log", nonpositive="mask")
        axis.xaxis.set_minor_formatter(NullFormatter())
    low, high = axis.get_xlim()
    if logarithmic and high > _LEAST_LOG_RATIO * low:
        axis.xaxis.set_major_locator(LogLocator(subs=(1, 2, 5) if high < 100 * low else (1,)))
    elif logarithmic or unit:  # labels with a unit are long
        axis.xaxis.set_major_locator(MaxNLocator(5, steps=[1, 2, 2.5, 5, 10]))
    plain = FuncFormatter(lambda value, _: f"{value:,g} {unit or ''}".strip())  # seconds get no prefix
    axis.xaxis.set_major_formatter(plain if unit in ("s", None) else EngFormatter(unit=unit))


def whole_ticks(axis: "Axes") -> None:
    from matplotlib.ticker import MaxNLocator

    axis.xaxis.set_major_locator(MaxNLocator(integer=True))


def write_in_corner(axis: "Axes", text: str, colour: str) -> None:
    """Write a remark about a line into the upper right corner of its panel, below earlier remarks."""
    look: dict[str, Any] = {"color": colour, "fontsize": 7, "ha": "right", "va": "top"}
    axis.annotate(text, (1, 1), (0, -9 * len(axis.texts)), "axes fraction", "offset points", **look)


def completed(figure: "Figure", y_label: str, caption: str) -> "Figure":
    """Label the first y axis, and add the legend and the caption."""
    figure.axes[0].set_ylabel(y_label)
    for axis in figure.axes:
        let_all_show(axis)
    add_legend(figure, figure.axes, caption)
    return figure


def let_all_show(axis: "Axes") -> None:
    """Widen each line that others hide completely, so that it shows on both sides. Call this after scaling the axes."""
    import numpy as np

    axis.autoscale_view()
    lines = [line for line in axis.lines if line.get_linestyle() != "None"]
    to_panel = axis.transData + axis.transAxes.inverted()
    with np.errstate(invalid="ignore"):
        paths = [to_panel.transform(np.asarray(line.get_xydata(), dtype=float)) for line in lines]
    for number, (line, path) in enumerate(zip(lines, paths, strict=True)):
        finite = np.isfinite(path).all(axis=1)
        above = [other for other in paths[number + 1 :] if other.shape == path.shape and finite.any()]
        hidden_by = sum(bool((np.abs(other - path)[finite] <= _OVERLAP).all()) for other in above)
        if 1 <= hidden_by <= _MOST_LINES_ABOVE:
            width = line.get_linewidth() + min(2 * hidden_by, _MOST_WIDENING_POINTS)
            line.set(linewidth=width, alpha=0.5, solid_capstyle="butt")


def fill_title(figure: "Figure", title: str) -> str:
    """Wrap a title to the figure's width. Break it after its colon if that needs no extra line."""
    width = float(figure.get_figwidth())
    choices = (_fill(text, width, AS_WIDE_AS_BOLD) for text in (title.replace(": ", ":\n", 1), title))
    return min(choices, key=lambda text: text.count("\n"))


class Wording(NamedTuple):
    """The texts below a figure's panels, before they are wrapped."""

    caption: str
    names: Mapping[str, str]  # of the legend's entries, by the labels of their lines


def wording_of(figure: "Figure") -> Wording | None:
    """Return what `add_legend` has written, or None if the figure has its own kind of legend."""
    return vars(figure).get("wording")


def font_points(width: float) -> int:
    """Return the font size for a figure of this width in inches."""
    return 9 if width >= _NARROW_FIGURE_INCHES else 7


def text_inches(text: str, points: float) -> float:
    """Measure the longest line of a text."""
    from matplotlib.font_manager import FontProperties
    from matplotlib.textpath import text_to_path

    font = FontProperties(size=points)
    return max(text_to_path.get_text_width_height_descent(line, font, False)[0] for line in text.split("\n")) / 72


def add_legend(figure: "Figure", axes: "Sequence[Axes]", caption: str, names: Mapping[str, str] | None = None) -> None:
    """Add one legend and the caption below all panels. `names` renames and orders the entries, by label.

    Published values with the same name share an entry, which shows all their markers.
    """
    from matplotlib.legend_handler import HandlerTuple

    width = float(figure.get_figwidth())
    points = font_points(width)
    handles: dict[str, Any] = {}
    for axis in axes:
        for handle, text in zip(*axis.get_legend_handles_labels(), strict=True):
            handles.setdefault(text, handle)
    names = names or {text: text for text in handles}
    vars(figure)["wording"] = Wording(caption, names)
    samples: dict[tuple[str, str], list[Any]] = {}
    for label, name in names.items():
        samples.setdefault((name, "" if PUBLISHED in label else label), []).append(handles[label])
    entries = [_entry(name, width, points) for name, _ in samples]
    legend = figure.legend(
        [_sample_of(lines, points) for lines in samples.values()],
        entries,
        handler_map={tuple: HandlerTuple(ndivide=None, pad=0.7)},
        loc="outside lower left",
        ncols=_fitting_columns(width, entries, points),
        columnspacing=1.2,
        fontsize=points,
        title=_fill(caption, width, 8),
        title_fontsize=8,
        alignment="left",
        handlelength=3,
    )
    legend.get_title().set_color("0.35")


def _sample_of(lines: Sequence[Any], points: int) -> Any:
    """Return what a legend's entry shows: its line, or the markers of several side by side."""
    if len(lines) == 1:
        return lines[0]
    markers = tuple(map(copy.copy, lines))
    for marker in markers:
        marker.set(linestyle="none", markersize=0.85 * points)
    return markers


def _fitting_columns(width: float, entries: Sequence[str], points: int) -> int:
    """Return the fewest columns that give a legend its least height. A sample and its gaps are 5 font sizes wide."""
    import numpy as np

    widths = [1.04 * text_inches(entry, points) + 5 * points / 72 for entry in entries]  # hinting widens a text
    counts = (math.ceil(len(entries) / rows) for rows in range(1, len(entries)))
    return next((count for count in counts if sum(map(max, np.array_split(widths, count))) <= width - 0.05), 1)


def _entry(text: str, width: float, points: int = 9) -> str:
    """Wrap a legend entry. The sample of the line is about 8 characters wide."""
    return textwrap.fill(text, _characters(width, points) - 8)


def _fill(text: str, width: float, points: int) -> str:
    """Wrap each line of the text to a width in inches."""
    return "\n".join(
        textwrap.fill(line, _characters(width, points), break_on_hyphens=False) for line in text.split("\n")
    )


def _characters(width: float, points: int) -> int:
    """Estimate how many characters of a font size fit into a width in inches."""
    return int(width * 72 / points / 0.58)


def _columns(width: float, texts: Sequence[str], points: int = 9) -> int:
    return max(1, int(_characters(width, points) / (max(map(len, texts)) + 8)))


def lacking_height(figure: "Figure") -> float:
    """Return how many inches taller the figure must be to fit its panels, legend and title."""
    with warnings.catch_warnings(record=True) as layout_failed:  # matplotlib warns if there is no room at all
        warnings.simplefilter("always")
        figure.draw_without_rendering()
    if not layout_failed:
        height = min(axis.get_position().height for axis in figure.axes) * figure.get_figheight()
        return max(0.0, _LEAST_PANEL_INCHES - height)
    [legend] = figure.legends
    return max(0.1, legend.get_window_extent().height / figure.dpi + _LEAST_PANEL_INCHES + 0.8 - figure.get_figheight())
