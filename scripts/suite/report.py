"""The benchmark's tables and its figure."""

import re
from collections.abc import Iterable, Iterator, Sequence
from statistics import geometric_mean

from matplotlib.figure import Figure

from distsgd.core.choosing import steps_saved
from suite.halves import HALVES, HELD_OUT, TUNED, Half
from suite.kept import LENGTHS, Kept
from suite.parts import Training
from suite.ways import ALL_REDUCE, EARLIER, OTHERS, OURS, STUDIED, Way, way_of

WAYS = (ALL_REDUCE, *OURS, *OTHERS[1:])
AUTOMATIC = [way for way in OURS if way.link]
LOOKS = {
    "AllReduce": ("black", "|"),
    "sparseloco": ("#0072B2", "o"),
    "auto, 14": ("#56B4E9", "D"),
    "DiLoCo": ("#E69F00", "s"),
    "PowerSGD": ("#009E73", "^"),
}
Rows = Iterator[list[str]]


def speedups(kept: Kept, half: Half, training: Training, way: Way) -> list[float]:
    """Return the speed-up in steps for each seed."""
    return [kept.speedup(training, end.loss, half.seeds) for end in kept.together(training, way, half.seeds)]


def speedup(kept: Kept, half: Half, training: Training, way: Way) -> float:
    return geometric_mean(speedups(kept, half, training, way))


def share(kept: Kept, half: Half, way: Way) -> float:
    """Return the geometric mean of a way's speed-up, divided by AllReduce's."""
    return geometric_mean(speedup(kept, half, t, way) / speedup(kept, half, t, ALL_REDUCE) for t in half.trainings)


def in_time(kept: Kept, half: Half, training: Training, way: Way) -> float:
    """Return the speed-up in time, if the workers wait for all that they send over the way's link."""
    ends = kept.together(training, way, half.seeds)
    return speedup(kept, half, training, way) / geometric_mean(1 + way.link * end.traffic for end in ends)


def step_rows(kept: Kept, half: Half, ways: Sequence[Way] = WAYS) -> Rows:
    yield [f"{half.name} training", "what it is", "workers", "steps", *(way.name for way in ways)]
    for training in half.trainings:
        cells = []
        for way in ways:
            found = speedups(kept, half, training, way)
            cells.append("≤ " * (min(found) <= LENGTHS[0]) + f"{geometric_mean(found):.2f}")
            cells[-1] += f" ({min(found):.2f}–{max(found):.2f})" * (way == OURS[0] and len(found) > 1)
        yield [training.name, training.about, str(training.workers), f"{training.steps:,}", *cells]
    yield ["**fraction of AllReduce's**", "", "", "", *(f"**{share(kept, half, way):.2f}**" for way in ways)]


def share_rows(kept: Kept) -> Rows:
    yield ["trainings", *(way.name for way in WAYS[1:])]
    for half in HALVES.values():
        if half != HELD_OUT:
            yield [half.name, *(f"{share(kept, half, way):.2f}" for way in WAYS[1:])]


def promise_rows(kept: Kept) -> Rows:
    yield ["training", "link", "choice", "first range", "later range", "speed-up in time"]
    for way in AUTOMATIC:
        for training in HELD_OUT.trainings:
            end, found = kept.together(training, way, HELD_OUT.seeds)[0], in_time(kept, HELD_OUT, training, way)
            spans = [f"{low:.2f}–{high:.2f}" + " (missed)" * (not low <= found <= high) for low, high in end.spans]
            yield [training.name, str(way.link), _title(end.choice or {}), *spans, f"{found:.2f}"]


def _title(choice: dict[str, object]) -> str:
    compression = choice.get("compression")
    words = [*compression.items()][1:] if isinstance(compression, dict) else []
    words += [(key, choice[key]) for key in ("period",) if key in choice]
    return " ".join([str(choice["method"]), *(f"{key}={value}" for key, value in words)])


def rule_rows(kept: Kept) -> Rows:
    yield ["settings", "fraction of AllReduce's", "measured / expected: least", "geometric mean", "most"]
    for choice in STUDIED:
        shares, ratios = [], []
        for training in TUNED.trainings:
            [end] = kept.together(training, way_of(choice), TUNED.seeds[:1])
            found = kept.speedup(training, end.loss, TUNED.seeds)
            shares.append(found / speedup(kept, TUNED, training, ALL_REDUCE))
            ratios.append(found / steps_saved(choice, training.workers, training.steps))
        numbers = geometric_mean(shares), min(ratios), geometric_mean(ratios), max(ratios)
        yield [f"`{way_of(choice).name.replace('algorithm.', '')}`", *(f"{each:.2f}" for each in numbers)]


def table(rows: Iterable[list[str]]) -> str:
    head, *body = rows
    return "\n".join(f"| {' | '.join(row)} |" for row in (head, ["---"] * len(head), *body))


def all_tables(kept: Kept) -> str:
    """Return the speed-ups on every training, and the ranges that "auto" gave for the held-out ones."""
    steps = (step_rows(kept, half, (*WAYS, EARLIER)) for half in HALVES.values())
    return "\n\n".join(map(table, (*steps, promise_rows(kept))))


def with_tables(page: str, kept: Kept) -> str:
    """Replace the tables of a page. Each is found by its first heading."""
    for rows in (step_rows(kept, HELD_OUT), share_rows(kept)):
        new = table(rows)
        page = re.sub(rf"^\|{re.escape(new.split('|')[1])}\|.*(\n\|.*)*", new, page, flags=re.MULTILINE)
    return page


def figure(kept: Kept) -> Figure:
    drawn = Figure(figsize=(11, 7), layout="constrained")
    drawn.suptitle("How many times as many steps does one machine need for the same loss?", fontweight="bold")
    for axes, half in zip(drawn.subplots(2, 2).flat, HALVES.values(), strict=True):
        trainings = sorted(half.trainings, key=lambda each: -each.workers)
        names = [f"{each.name}, {each.workers} workers" for each in trainings]
        for way in (way for way in WAYS if way.name in LOOKS):
            (color, marker), is_ours = LOOKS[way.name], way in (ALL_REDUCE, OURS[0])
            found = [speedup(kept, half, training, way) for training in trainings]
            size = 160 if way == ALL_REDUCE else 55 if is_ours else 22
            axes.scatter(found, names, size, color, marker=marker, label=way.name, zorder=2 + is_ours)
        axes.axvline(1, color="black", linestyle="--", linewidth=0.8)
        axes.set(xscale="log", xlim=(0.22, 8.5), title=f"{half.name} trainings")
        axes.set_xticks(LENGTHS, [f"{each:g}" for each in LENGTHS])
        axes.minorticks_off()
        axes.grid(axis="y", color="#EEEEEE")
        axes.set_axisbelow(True)
        axes.spines[["top", "right"]].set_visible(False)
    drawn.legend(*axes.get_legend_handles_labels(), loc="outside lower center", ncols=len(LOOKS), frameon=False)
    return drawn
