"""The race's tables and its figure."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import product
from statistics import fmean

from matplotlib.figure import Figure

from contest.kept import NotRunError
from contest.rules import AUTO, CONTESTANTS, FIXED, LINKS, SEEDS, TUNED, Links, entries
from contest.standings import Standings

OURS, THEIRS = "#0072B2", "#999999"


def speedups(standings: Standings) -> dict[Links, dict[str, list[float]]]:
    """Return the speed-ups of the kept runs. A run without a result counts as 0."""
    found: dict[Links, dict[str, list[float]]] = {}
    for links, name, seed in product(sorted(LINKS, key=lambda each: (each.kills, -each.megabits)), CONTESTANTS, SEEDS):
        with suppress(NotRunError):
            speedup = standings.measured(name, links, seed)
            found.setdefault(links, {}).setdefault(name, []).append(speedup or 0.0)
    return found


def table(rows: Iterable[list[str]]) -> str:
    header, *others = rows
    return "\n".join(f"| {' | '.join(row)} |" for row in (header, ["---"] * len(header), *others))


def tuning_rows(standings: Standings) -> Iterator[list[str]]:
    links = [each for each in LINKS if not each.kills]
    yield ["contestant", "settings", "speed-up in steps", *(f"predicted at {each}" for each in links)]
    for entry in (entry for contestant in TUNED for entry in entries(contestant, standings.lr)):
        numbers = standings.steps_saved(entry), *(standings.predicted(entry, each) for each in links)
        yield [entry.contestant, f"`{entry.settings}`", *(f"{each:.2f}" for each in numbers)]


def _spelled(settings: Mapping[str, object]) -> str:
    words = [_spelled(value) if isinstance(value, dict) else f"{key}={value}" for key, value in settings.items()]
    return " ".join(words).replace("name=", "compression=")


def _mean(found: list[float]) -> str:
    return f"{fmean(found):.2f}" if any(found) else "below 1"


def summary_rows(standings: Standings) -> Iterator[list[str]]:
    by_links = speedups(standings)
    yield ["contestant", *map(str, by_links)]
    for name in CONTESTANTS:
        cells = [_mean(by_name[name]) if name in by_name else "" for by_name in by_links.values()]
        if any(cells):
            yield [name, *cells]


def timed_rows(standings: Standings) -> Iterator[list[str]]:
    yield ["links", "contestant", "speed-up", "by seed", "predicted", "settings"]
    for links, by_name in speedups(standings).items():
        for name, found in by_name.items():
            entry, by_seed = standings.best(name, links), ", ".join(f"{each:.2f}" for each in found if any(found))
            predicted = "" if name == AUTO or links.kills else f"{standings.predicted(entry, links):.2f}"
            choices = filter(None, (standings.timed(name, links, seed).choice for seed in SEEDS[: len(found)]))
            chosen = sorted(set(map(_spelled, choices)))
            settings = " or ".join(f"`{each}`" for each in chosen or [entry.settings])
            yield [str(links), name, _mean(found), by_seed, predicted, settings]


def figure(standings: Standings) -> Figure:
    by_links, drawn = speedups(standings), Figure(figsize=(9, 2.8), layout="constrained")
    drawn.suptitle("How many times as fast as one machine do four reach the same loss?", fontweight="bold")
    drawn.supxlabel("Real processes on emulated links. Mean and range of the seeds. Dashed: one machine.", size=9)
    [panels] = drawn.subplots(1, len(by_links), sharex=True, sharey=True, squeeze=False)
    end = max(max(1, *found) for by_name in by_links.values() for found in by_name.values()) + 1  # room for a label
    names = [name for name in CONTESTANTS if any(name in by_name for by_name in by_links.values())]
    for axes, (links, by_name) in zip(panels, by_links.items(), strict=True):
        for name in reversed(names):
            found = by_name.get(name, [0.0])
            axes.barh(name, fmean(found), color=OURS if name in (AUTO, FIXED) else THEIRS)
            axes.plot([min(found), max(found)], [name, name], color="black", linewidth=1)
            label = f"{fmean(found):.1f}" if any(found) else "below 1" if name in by_name else "not timed"
            axes.text(max(1, *found) + 0.1, name, label, va="center")
        axes.axvline(1, color="black", linestyle="--", linewidth=0.8)
        axes.set_title(str(links), size=10)
        axes.set(xticks=range(int(end) + 1), xlim=(0, end))
        axes.spines[["top", "right"]].set_visible(False)
    return drawn
