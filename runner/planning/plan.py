"""The answers to "what do I gain from a method on my network?", as rows of a table and lines of a figure."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from distsgd.algorithms.blocks import Blocks
from distsgd.algorithms.stepwise import LocalSteps
from distsgd.algorithms.switch import Switch
from distsgd.runner.configuration.factories import make_algorithm
from distsgd.runner.errors import ConfigError
from distsgd.runner.planning.clock import GRID, Asked, can_meet_every, has_interval
from distsgd.runner.planning.methods import on_cluster
from distsgd.runner.report.formats import Cell, Column, Table
from distsgd.runner.schema import Config

if TYPE_CHECKING:
    from matplotlib.figure import Figure

SHARES = (0.5, 0.8, 0.9, 0.95, 0.99)
"""Of the time, spent computing."""
BIT = 1 / 8
LINES = 8
"""Of a figure, at most."""
NEEDED = 0.9
"""The share of computing by whose bandwidth they are chosen."""
ENDS = (1e-3, 1e3)
"""Of its axis, in bandwidths of the cluster."""
ALIKE = 2e-3
"""Steps that differ by such a part at most take the same time."""
WELL_KNOWN = ("allreduce", "local_sgd", "diloco", "sgp", "dpsgd", "easgd", "async_sgd")
"""Named first where several take the same time."""


@dataclass(frozen=True)
class Budget:
    """What a training run costs besides its time.

    Args:
        steps: of it, in all.
        price: of a node, an hour.
        watts: of a node.
    """

    steps: float | None = None
    price: float | None = None
    watts: float | None = None


@dataclass
class Way:
    """Methods that take the same time on this cluster.

    Args:
        interval: local steps between two meetings; None: the methods' own.
        fixed: names of those that are asked about at their own interval alone.
    """

    names: list[str]
    asked: Asked
    fixed: list[str] = field(default_factory=list)

    @property
    def interval(self) -> int | None:
        return self.asked.interval

    @property
    def computing(self) -> float:
        return self.asked.gradient_s / self.asked.step_s()

    @property
    def title(self) -> str:
        more = f" and {len(self.names) - 3} more" if len(self.names) > 3 else ""
        every = "" if self.interval is None else f", every {self.interval} steps"
        return ", ".join(self.names[:3]) + more + every


def ways(
    typed: Sequence[str],
    chosen: Sequence[str] | None,
    intervals: Sequence[int],
    left_out: dict[str, list[str]] | None = None,
) -> list[Way]:
    """All ways of training together on a cluster, the fastest first.

    Args:
        typed: what `run-experiment` takes.
        chosen: methods by name; None: all but those made of two others.
        intervals: that methods are asked about whose workers train alone between two meetings.
        left_out: gets the names of the methods that a setting does not suit, by this setting.

    Raises:
        ConfigError: what is typed cannot run, or a chosen method cannot, or none.
    """
    found: list[Way] = []
    without: dict[str, list[str]] = {} if left_out is None else left_out

    def leave_out(name: str, config: Config, why: ConfigError) -> None:
        if chosen or not _is_made_of_others(config):
            without.setdefault(str(why).partition(":")[0], []).append(name)

    for name, config in on_cluster(typed, chosen, leave_out, max(intervals, default=None)):
        if chosen is None and _is_made_of_others(config):
            continue
        is_typed = "algorithm.period" in config.typed  # and what it is asked about, whatever the intervals
        if isinstance(make_algorithm(config), Switch):
            is_typed = "algorithm.then.period" in config.typed
            name, config = f"{name} after its switch", _after_switch(config)
        for interval in intervals if has_interval(config) and not is_typed else (None,):
            if interval is not None and not can_meet_every(config, interval):
                without.setdefault(f"--intervals {interval}", []).append(name)
                continue
            asked = Asked(config, interval)
            alike = next((way for way in found if _is_as_fast(way.asked, asked)), None)
            if alike is None:
                found.append(alike := Way([], asked))
            alike.names.append(name)
            if interval is None and asked.steps_between:
                alike.fixed.append(name)
    if not found:
        raise ConfigError(f"{next(iter(without))}: {', '.join(chosen or ())} cannot meet so often; use more steps")
    for way in found:
        way.names.sort(key=lambda name: (WELL_KNOWN.index(name) if name in WELL_KNOWN else len(WELL_KNOWN), name))
    return sorted(found, key=lambda way: (way.asked.step_s(), way.interval or 0))


def _is_as_fast(one: Asked, other: Asked) -> bool:
    """Whether a step takes as long, on the cluster's links and on some ten times as fast."""
    links = (None, 10 * one.config.cluster["inter"]["bandwidth"])
    same = all(math.isclose(one.step_s(link), other.step_s(link), rel_tol=ALIKE) for link in links)
    return same and one.steps_between == other.steps_between


def _is_made_of_others(config: Config) -> bool:
    try:
        algorithm: Any = make_algorithm(config)
    except ConfigError:  # which is why it is left out
        return False
    return isinstance(algorithm, Switch) or (isinstance(algorithm, Blocks) and type(algorithm.base) is not LocalSteps)


def _after_switch(config: Config) -> Config:
    """With the method alone that takes the later steps, which are most."""
    changed: Any = config | {"algorithm": {"worker": config.algorithm["worker"], **config.algorithm["then"]}}
    return Config(changed)


def smallest_interval(ways: Sequence[Way], computing: float) -> tuple[Way, int] | None:
    """The fewest local steps between two meetings that leave that share for computing, where methods wait for these."""
    waiting = [way for way in ways if way.interval is not None and "local_sgd" in way.names]
    if not waiting:
        return None
    way = waiting[0]
    own_s, meeting_s = way.asked.gradient_s, Asked(way.asked.config, 1).step_s() - way.asked.gradient_s
    return way, max(1, math.ceil(meeting_s * computing / ((1 - computing) * own_s) - 1e-9))


def table(
    ways: Sequence[Way], nodes: int, budget: Budget, title: str, left_out: Mapping[str, Sequence[str]] | None = None
) -> Table:
    columns = [
        Column("methods", "methods", wraps=True),
        Column("interval", "every ... steps", "count"),
        Column("step_s", "step (ms)", "milliseconds"),
        Column("computing", "computing (%)", "share"),
        Column("gain", "gain", "number"),
        *(Column(f"gbit_s_{share:.0%}", f"{share:.0%}", "number") for share in SHARES),
    ]
    columns += [Column("hours", "hours", "number")] if budget.steps else []
    columns += [Column("price", "price", "number")] if budget.steps and budget.price else []
    columns += [Column("kwh", "kWh", "number")] if budget.steps and budget.watts else []
    rows = []
    for way in ways:
        step_s = way.asked.step_s()
        row: list[Any] = [", ".join(way.names), way.asked.steps_between, step_s, way.computing, nodes * way.computing]
        row += [_gbits(way.asked.needed(share)) for share in SHARES]
        if budget.steps:
            hours = budget.steps * step_s / 3600
            row += [hours]
            row += [hours * nodes * budget.price] if budget.price else []
            row += [hours * nodes * budget.watts / 1000] if budget.watts else []
        rows.append([Cell(value) for value in row])
    notes = [
        "Gain: gradients in a second, in times those of one machine alone.",
        "50% to 99%: the links, in Gbit/s each way, on which that share of the time is spent computing; –: on none.",
        "Every ... steps: how often workers meet that train alone in between. The rarer, the less a step learns.",
    ]
    if fixed := [name for way in ways for name in way.fixed]:
        notes.append(f"At their own intervals alone: {', '.join(sorted(fixed))}.")
    if (found := smallest_interval(ways, 0.9)) is not None:
        way, interval = found
        notes.append(f"On these links {way.names[0]} and its like compute 90 % of the time from H = {interval} on.")
    notes += [f"Left out ({setting}): {', '.join(names)}." for setting, names in (left_out or {}).items()]
    return Table(title, columns, rows, notes)


def speed(bandwidth: float) -> str:
    """Bytes a second as links are sold: 100 Mbit/s, 10 Gbit/s."""
    bits = bandwidth / BIT
    return f"{bits / 1e9:g} Gbit/s" if bits > 0.999e9 else f"{bits / 1e6:g} Mbit/s"


def _gbits(bandwidth: float) -> float | None:
    return float(f"{bandwidth / BIT / 1e9:.3g}") if math.isfinite(bandwidth) else None


def figure(ways: Sequence[Way], title: str) -> Figure:
    """The share of computing against the bandwidth, one line a way; its caption says how these were chosen."""
    import matplotlib as mpl
    from matplotlib.figure import Figure
    from matplotlib.ticker import FuncFormatter

    from distsgd.runner.report.looks import STYLE, Labels, add_legend, let_all_show

    usual = [way for way in ways if "allreduce" in way.names]
    others = sorted((way for way in ways if way not in usual), key=lambda way: way.asked.needed(NEEDED))
    shown = others[: LINES - len(usual)] + usual
    if len(shown) < len(ways):
        title += (
            f"\n{len(shown)} of {len(ways)} rows of the table: those that compute {NEEDED:.0%} of the time on the "
            f"slowest links{', and allreduce' if usual else ''}. "
            "--methods draws others, such as --methods sparta,choco."
        )
    labels = Labels(["method"], [(way.title,) for way in shown])
    own = shown[0].asked.config.cluster["inter"]["bandwidth"]
    grid = [each for each in GRID if ENDS[0] * own <= each <= ENDS[1] * own]
    with mpl.rc_context(STYLE):
        drawn = Figure(figsize=(5.6, 4.0), layout="constrained")
        axis = drawn.subplots()
        for line, way in zip(labels.colours, shown, strict=True):
            shares = [100 * way.asked.gradient_s / way.asked.step_s(bandwidth) for bandwidth in grid]
            axis.plot(grid, shares, color=labels.colours[line], label=way.title)
        axis.axvline(own, color="0.6", linewidth=0.8, linestyle=":")
        axis.set(xscale="log", xlabel="links between nodes", ylabel="computing (%)", ylim=(0, 102))
        decades = [10**power * BIT for power in range(6, 15)]
        axis.set_xticks([each for each in decades if grid[0] <= each <= grid[-1]])
        axis.xaxis.set_major_formatter(FuncFormatter(lambda bandwidth, _: speed(bandwidth)))
        axis.minorticks_off()
        let_all_show(axis)
        add_legend(drawn, [axis], title)
    return drawn
