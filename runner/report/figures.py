"""The five kinds of figure: learning curves, final scores, scaling with nodes, the split of time, and staleness."""

import io
import textwrap
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from distsgd.runner.errors import ConfigError, require
from distsgd.runner.report import captions, frames, staleness
from distsgd.runner.report.curves import Curve, folded_curves
from distsgd.runner.report.derived import Frame, frame_of, records, without_schedule
from distsgd.runner.report.looks import STYLE, Labels, add_legend, let_all_show, panels_of, show_spent
from distsgd.runner.report.marks import Mark, draw_marks, explain_marks, signs_of
from distsgd.runner.report.trade import SO_FAR, draw_ends
from distsgd.runner.runs.metrics import EVALUATED
from distsgd.runner.runs.order import Key, grouped
from distsgd.runner.runs.run import Run

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure


@dataclass(frozen=True)
class Quantity:
    """What a y axis shows."""

    key: str  # in evaluations and summaries
    title: str
    label: str
    scale: float = 1  # from the stored unit to the label's


QUANTITIES = {
    "top1": Quantity("top1", "Top-1", "top-1 (%)", 100),
    "error": Quantity("error", "Error", "error (%)", 100),
    "loss": Quantity("loss", "Loss", "loss"),
    "perplexity": Quantity("perplexity", "Perplexity", "perplexity"),
    "bits_per_byte": Quantity("bits_per_byte", "Bits per byte", "bits per byte"),
    "consensus_distance": Quantity("consensus_distance", "Mean consensus distance", "mean distance to the mean model"),
    "consensus_distance_max": Quantity(
        "consensus_distance_max", "Largest consensus distance", "largest distance to the mean model"
    ),
    "time_per_iteration": Quantity("iteration_time_s", "Time per iteration", "time per iteration (ms)", 1000),
    "epoch_time": Quantity("epoch_time_s", "Epoch time", "epoch time (s)"),
    "speedup": Quantity("speedup", "Speed-up", "speed-up over the fewest nodes"),
    "time_split": Quantity("epoch_time_s", "Epoch time", "epoch time (s)"),
}
_TIMINGS = ("time_per_iteration", "epoch_time", "speedup", "time_split")  # one value per run, not a curve
X_AXES = (*SO_FAR, "nodes", "staleness")
SPLIT = {"compute_share": "computing", "wait_share": "waiting for communication", "data_share": "waiting for data"}
_SPLIT_LOOKS = (("#0072B2", ""), ("#E69F00", "///"), ("#999999", "..."))  # hatched for printing without colour
_LOG_RATIO = 6  # values that differ by more than this factor get a logarithmic axis
_HEADROOM = 0.08  # above the highest line, as a share of the axis


def draw(
    runs: Sequence[Run],
    *,
    x: str | None,
    y: str | None,
    by: Sequence[str] | None,
    marks: Sequence[Mark] = (),
    ends: bool = False,
) -> "tuple[Figure, str, list[str]]":
    """Draw the finished runs. Return the figure, a name for its file, and what could not be read.

    The arguments are the options of `experiments plot`. Raise LookupError if there is nothing to draw.
    """
    import matplotlib as mpl

    check_axes(x, y)
    require(not ends or x in SO_FAR, "--ends", ..., "plots final scores against a cost", f"add --x {', '.join(SO_FAR)}")
    x = x or ("nodes" if y in _TIMINGS else None)
    finished = [run for run in runs if run.summary is not None]
    usable = [run for run in finished if x in ("nodes", "staleness") or not run.timing_only]
    if finished and not usable:
        raise LookupError("these runs only simulate time and have no curves; use `experiments plot --x nodes`")
    frame = frames.summaries(usable, by or ())
    frames.check_keys("--by", by, frame)
    y = y or ("time_per_iteration" if x == "nodes" else frames.judged_by(records(frame))[0])
    if y in _TIMINGS and not by:
        frame = frame_of([*map(without_schedule, records(frame))])
    quantity = _quantity(y, frame)
    keys = by or frames.row_keys(frame, ("method", "nodes"))
    with mpl.rc_context(STYLE):
        if x == "staleness":
            return _staleness(frame, keys), "staleness", []
        if y == "time_split":
            return _time_split(frame, quantity, by), f"{y}-nodes", []
        if x == "nodes":
            return _scaling(frame, quantity, by, marks, is_timing=y in _TIMINGS), f"{y}-nodes", []
        keys = frames.evaluated_apart(frame, frames.timed_apart(frame, keys), [quantity.key])
        if ends and x:
            texts = quantity.title, quantity.label
            return draw_ends(frame, keys, quantity.key, quantity.scale, texts, x), f"{y}-{x}-ends", []
        curves, problems = folded_curves(runs, keys, quantity.key)
        figure = _learning_curves(frame, keys, curves, quantity, [x] if x else ["epoch", "time"])
        return figure, f"{y}-{x}" if x else y, problems


def check_axes(x: str | None, y: str | None) -> None:
    """Refuse a pair of axes that cannot be drawn."""
    require(x != "staleness" or y is None, "--y", y, "--x staleness draws a histogram", "leave --y out")
    if x in SO_FAR and y in _TIMINGS:
        raise ConfigError("--y", y, f"has one value per run, so it has no curve for --x {x}", "draw it with --x nodes")


def rendered(figure: "Figure", form: str, caption: str = "", **settings: Any) -> bytes:
    """Render the figure as png, pdf or svg, with the caption in its metadata. `settings` are matplotlib's rcParams."""
    import matplotlib as mpl

    undated = {"svg": {"Date": None}, "pdf": {"CreationDate": None}}.get(form, {})  # same figure, same bytes
    description = {"Subject" if form == "pdf" else "Description": caption} if caption else {}
    out = io.BytesIO()
    with mpl.rc_context(STYLE | settings):
        figure.savefig(out, format=form, metadata=undated | description)
    return out.getvalue()


def save(figure: "Figure", path: Path, caption: str = "") -> None:
    """Write the figure in the format of the path's suffix."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(rendered(figure, path.suffix[1:], caption))


def _quantity(y: str, frame: Frame) -> Quantity:
    """Look up a quantity. Its title names the evaluated model if all runs have the same one."""
    quantity, runs = QUANTITIES[y], records(frame)
    if y == "loss" and frames.judged_by(runs) == ["loss"]:
        quantity = replace(quantity, label="loss (nats per token)")
    if y == "loss" and any(run["loss"] is None and run.get("loss_mean_model") is not None for run in runs):
        return replace(quantity, key="loss_mean_model", title="Loss of the mean model")  # older runs lack loss_centre
    if y in frames.MODEL_SCORES and len(models := frames.evaluated(runs)) == 1:
        whose = "averaged over workers" if models == ["workers"] else f"of the {EVALUATED[models[0]]}"
        return replace(quantity, title=f"{quantity.title} {whose}")
    return quantity


def _learning_curves(
    frame: Frame, keys: Sequence[str], curves: Sequence[Curve], quantity: Quantity, against: Sequence[str]
) -> "Figure":
    panels = [(x, *panel) for x in against for panel in captions.split_panels(frame, keys, x).items()]
    titles = captions.cost_titles(frame, keys) if "time" in against else {}
    if titles:  # each cost gets a column of panels
        columns = captions.split_panels(frame, keys, "time").values()
        panels = [(x, "", lines) for x in against for lines in columns]
    labels = Labels(keys, [curve.key for curve in curves], hidden=captions.COST_KEYS if titles else ())
    caption = captions.caption_of_means(frame, keys, [curve.runs for curve in curves], "bands", against[0])
    if "bytes_sent" in against and any(curve.bytes_estimated for curve in curves):
        caption += f"\n{captions.ESTIMATED_BYTES}"
    nodes = frame["nodes"].dropna().unique()
    size = f", {nodes[0]} nodes" if len(nodes) == 1 and nodes[0] > 1 else ""
    title, per_row = f"{quantity.title}: {captions.task_of(frame)}{size}", min(len({*titles.values()}) or 4, 4)
    figure, axes = panels_of(len(panels), labels, title, caption, per_row=per_row)
    for axis in axes[::per_row]:
        axis.set_ylabel(quantity.label)
    for axis, (x, suffix, lines) in zip(axes, panels, strict=True):
        axis.set_title(titles.get(lines[0], ""), fontsize=9)
        drawn = [curve for curve in curves if curve.key in lines]
        positions = _x_values(x, frame, keys, drawn)
        compared = _x_values(x, frame, keys, curves) if titles else positions  # all costs get the same kind of axis
        ends = [float(values[-1]) for values in compared] or [0.0]
        time_unit, divisor = ("h", 3600) if x == "time" and max(ends) > 2 * 3600 else ("s", 1)
        for curve, values in zip(drawn, positions, strict=True):
            look = labels.look(curve.key, len(curve.epoch))
            diverged = f" ({curve.diverged} of {curve.runs} diverged)" if curve.diverged else ""
            axis.plot(values / divisor, curve.mean * quantity.scale, label=labels.text(curve.key) + diverged, **look)
            if curve.runs > 1:
                low, high = curve.low * quantity.scale, curve.high * quantity.scale
                axis.fill_between(values / divisor, low, high, color=look["color"], alpha=0.18, linewidth=0)
        _, label, unit = SO_FAR[x]
        axis.set_xlabel(f"{label} ({time_unit}){suffix}" if x == "time" else label + suffix)
        logarithmic = x in ("time", "bytes_sent") and max(ends) > _LOG_RATIO * min(ends) > 0
        if x == "epoch":
            _whole_ticks(axis)
        elif x != "time" or logarithmic:
            show_spent(axis, None if x == "time" else unit, logarithmic)
        if not logarithmic:
            axis.set_xlim(left=0)
        axis.margins(y=_HEADROOM)
    if quantity.key.startswith("consensus") and all(curve.low.min() > 0 for curve in curves):
        axes[0].set_yscale("log")
    if quantity.scale == 100 and axes[0].get_ylim()[1] > 102:
        axes[0].set_ylim(top=102)
    return _complete(figure, quantity.label, caption)


def _x_values(x: str, frame: Frame, keys: Sequence[str], curves: Sequence[Curve]) -> list[Any]:
    """Return an array for each curve. Steps and tokens are proportional to epochs."""
    if x not in ("step", "tokens"):
        return [getattr(curve, "time_s" if x == "time" else x) for curve in curves]
    total, groups = SO_FAR[x][0], grouped(records(frame), keys)
    frames.check_values("--x", [total], frame)
    per_epoch = {line: [(run[total] or 0) / run["epochs"] for run in runs] for line, runs in groups.items()}
    return [curve.epoch * (sum(per_epoch[curve.key]) / len(per_epoch[curve.key])) for curve in curves]


def _keys_across_nodes(frame: Frame, by: Sequence[str] | None) -> list[str]:
    """Return the keys that define a line against nodes."""
    keys = by or captions.line_keys(frame)
    return frames.timed_apart(frame, [key for key in keys if key != "nodes"] or ["method"])


def _scaling(
    all_runs: Frame, quantity: Quantity, by: Sequence[str] | None, marks: Sequence[Mark], is_timing: bool
) -> "Figure":
    """Draw the mean over seeds against the number of nodes."""
    from matplotlib.ticker import LogLocator

    value, scale = quantity.key, quantity.scale
    frames.check_values("--y", [value], all_runs)
    frame = all_runs[[None not in (run["nodes"], run[value]) for run in records(all_runs)]]
    if frame.empty:
        raise LookupError(f"no finished run has both nodes and {value}")
    keys = frames.evaluated_apart(frame, _keys_across_nodes(frame, by), [value])
    means = frames.fold(frame, [*keys, "nodes"], [value])
    points, ticks = grouped(records(means), keys), sorted(set(frame["nodes"]))
    panels = captions.split_panels(frame, keys, "time" if is_timing else value)
    titles = captions.cost_titles(frame, keys) if is_timing else {}
    labels = Labels(keys, list(points), list(grouped(records(all_runs), keys)), captions.COST_KEYS if titles else ())
    caption = captions.caption_of_means(frame, [*keys, "nodes"], list(means["runs"]), "bars")
    title = f"{quantity.title} against nodes: {captions.timed_of(frame) if is_timing else captions.task_of(frame)}"
    costs = {line: {run.get("cost") for run in runs} for line, runs in grouped(records(frame), keys).items()}
    is_real = {*frame["clock"]} == {"wall"}  # a real cluster may be smaller than any in the paper
    marks = [mark for mark in marks if (is_real or mark.nodes in ticks) and mark.line_among([*points])]
    are_apart = bool(marks) and not is_timing and {*frame["dataset"]} != {"imagenet"}  # scores on another task

    def belongs(mark: Mark, lines: Sequence[Key]) -> bool:
        alike = [line for line in lines if are_apart or mark.cost is None or {mark.cost, None} & costs[line]]
        return mark.line_among(alike) is not None

    marks = [mark for mark in marks if belongs(mark, [*points])]
    ticks = sorted({*ticks, *(mark.nodes for mark in marks)})
    labels.texts += dict.fromkeys(mark.label for mark in marks)  # the legend needs room for them
    notes = {mark.note for mark in marks if mark.note and mark.cost in {*frame["cost"]}}
    caption = "\n".join([caption, *captions.unnamed_settings(frame, keys), *explain_marks(marks), *notes])
    sharey = (bool(titles) or not is_timing) and not are_apart
    figure, axes = panels_of(len(panels) + are_apart, labels, title, caption, sharey=sharey)
    for axis, (suffix, lines) in zip(axes, panels.items(), strict=False):
        axis.set_title(titles.get(lines[0], ""), fontsize=9)
        for line in lines:
            look, nodes = labels.look(line), [point["nodes"] for point in points[line]]
            mean, low, high = ([scale * at[f"{value}_{x}"] for at in points[line]] for x in ("mean", "low", "high"))
            axis.plot(nodes, mean, label=labels.text(line), **look)
            axis.vlines(nodes, low, high, color=look["color"], linewidth=1, alpha=0.6)
        own = [mark for mark in marks if belongs(mark, lines)]
        panel = axes[-1] if are_apart else axis
        draw_marks(panel, own, lines, labels, signs=signs_of(marks), scale=scale, joined=are_apart or is_real)
        panel.margins(y=_HEADROOM)
        ends = [end for each in (axes if titles else [axis]) if each.lines for end in each.dataLim.intervaly]
        lowest, highest = min(ends), max(ends)
        if value == "speedup":
            linear = [count / ticks[0] for count in ticks]
            axis.plot(ticks, linear, color="0.6", linestyle=":", linewidth=1, label="linear")
            axis.set_yscale("log", base=2)
            axis.set_yticks(linear, [f"{factor:g}" for factor in linear])
        elif is_timing and highest > _LOG_RATIO * lowest > 0:
            axis.set_yscale("log")
            axis.autoscale(axis="y")  # an earlier panel may have fixed the shared limits
            axis.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5) if highest < 100 * lowest else (1,)))
            axis.yaxis.set_major_formatter("{x:,g}")
            axis.yaxis.set_minor_formatter("")
        elif is_timing:
            axis.set_ylim(0, (1 + _HEADROOM) * highest if highest > 0 else None)
        axis.set_xlabel(
            f"nodes ({suffix.removeprefix(', ')})" if suffix and len(panels) > 1 and not titles else "nodes"
        )
    if are_apart:
        axes[0].set_title("ours", fontsize=9)
        axes[-1].set_title("published (ImageNet)", fontsize=9)
        axes[-1].set_xlabel("nodes")
    for axis in axes:
        axis.set_xscale("log", base=2)
        axis.set_xticks(ticks, [str(count) for count in ticks])
        axis.set_xticks([], minor=True)
        axis.set_xlim(ticks[0] / 1.25, ticks[-1] * 1.25)
    return _complete(figure, quantity.label, caption)


def _time_split(frame: Frame, quantity: Quantity, by: Sequence[str] | None) -> "Figure":
    """Draw the parts of an epoch's time as stacked bars against nodes, with one panel per method."""
    frames.check_values("--y", [quantity.key, *SPLIT], frame)
    keys = _keys_across_nodes(frame, by)
    means = frames.fold(frame, [*keys, "nodes"], [quantity.key, *SPLIT])
    bars, comparable = grouped(records(means), keys), captions.split_panels(frame, keys, "time").values()
    labels = Labels(keys, list(bars))
    caption = captions.caption_of_means(frame, [*keys, "nodes"], list(means["runs"]), "")
    shares = [share for share in SPLIT if any(means[f"{share}_mean"])]
    title = f"{quantity.title} by activity: {captions.timed_of(frame)}"
    figure, axes = panels_of(len(bars), labels, title, caption, sharey=len(comparable) == 1)
    axis_of = dict(zip(bars, axes, strict=True))
    for line, axis in axis_of.items():
        nodes, bottoms = [str(bar["nodes"]) for bar in bars[line]], [0.0] * len(bars[line])
        for share, (colour, hatch) in zip(shares, _SPLIT_LOOKS, strict=False):
            heights = [bar[f"{quantity.key}_mean"] * (bar[f"{share}_mean"] or 0.0) for bar in bars[line]]
            look: dict[str, Any] = {"facecolor": colour, "hatch": hatch, "edgecolor": "white", "linewidth": 0.5}
            axis.bar(nodes, heights, bottom=bottoms, width=0.7, label=SPLIT[share], **look)
            bottoms = [bottom + height for bottom, height in zip(bottoms, heights, strict=True)]
        axis.set_title(textwrap.fill(labels.text(line), 38), fontsize=9)
        axis.set(xlabel="nodes", axisbelow=True)
        axis.grid(visible=False, axis="x")
    for lines in comparable:
        for line in lines:
            axis_of[line].set_ylim(0, (1 + _HEADROOM) * max(0, *(axis_of[other].dataLim.y1 for other in lines)))
    return _complete(figure, quantity.label, caption)


def _staleness(frame: Frame, keys: Sequence[str]) -> "Figure":
    """Draw a histogram of the age of updates for each method."""
    if not (histograms := staleness.folded(frame, keys)):
        raise LookupError("none of these runs has recorded a staleness; asynchronous and overlapped methods do")
    drawn = {line: counts for line, counts in histograms.items() if max(counts) > 0} or histograms
    labels = Labels(keys, list(drawn))
    caption = "\n".join([captions.shared_settings(frame, keys), *frames.seeds_note(frame, keys)])
    if fresh := dict.fromkeys(labels.text(line) for line in histograms if line not in drawn):
        caption += f"\nNever stale: {'; '.join(fresh)}."
    task = captions.task_of(frame[[tuple(map(run.get, keys)) in drawn for run in records(frame)]])
    figure, [axis] = panels_of(1, labels, f"Staleness of applied updates: {task}", caption)
    for line, counts in drawn.items():
        look, label = labels.look(line), f"{labels.text(line)}: mean {staleness.mean(counts):.3g}"
        shares = [100 * counts[age] / counts.total() for age in range(max(counts) + 1)]
        edges = [age - 0.5 for age in range(len(shares) + 1)]
        axis.stairs(shares, edges, fill=True, alpha=0.1, color=look["color"])
        axis.stairs(shares, edges, label=label, color=look["color"], linestyle=look["linestyle"], linewidth=1.5)
    axis.set(xlabel="staleness (steps or server updates)", axisbelow=True, ylim=(0, None))
    _whole_ticks(axis)
    return _complete(figure, "updates (%)", caption)


def _whole_ticks(axis: "Axes") -> None:
    from matplotlib.ticker import MaxNLocator

    axis.xaxis.set_major_locator(MaxNLocator(integer=True))


def _complete(figure: "Figure", y_label: str, caption: str) -> "Figure":
    figure.axes[0].set_ylabel(y_label)
    for axis in figure.axes:
        let_all_show(axis)
    add_legend(figure, figure.axes, caption)
    return figure
