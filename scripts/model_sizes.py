"""Compare the ranking of methods on small and on larger models, from the kept runs of the study sizes/methods.

python scripts/model_sizes.py      # rewrites the tables in results/methods/model_sizes.md, and model_sizes.png
"""

import argparse
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import matplotlib as mpl
import pandas as pd
from matplotlib.figure import Figure

from distsgd.runner.racing import ladder
from distsgd.runner.report.formats import markdown_prose
from distsgd.runner.report.looks import STYLE
from distsgd.runner.runs import configured
from distsgd.runner.runs.finding import finished
from distsgd.runner.runs.folder import RunFolder

ROOT = Path(__file__).parents[1]
PAGE, KEPT = ROOT / "results/methods/model_sizes.md", ROOT / "results/showcase"
DATA = {"shakespeare": "Shakespeare", "text": "dictionary", "fashion_mnist": "Fashion-MNIST"}
SIZES = ["20k", "200k", "1M"]
# The study also changes these settings, one at a time.
USUAL: dict[str, dict[str, float]] = {
    "diloco": {"period": 8, "outer_lr": 0.7, "outer_momentum": 0.5},
    "power_sgd": {"rank": 4},
}
# PowerSGD's runs send the share of a model of 1M parameters. A race for 30M parameters charges this part of that.
FROM_1M_TO_30M = 30 ** (-1 / 3)
CLOCKS = {"seconds": "1 Gbit/s", "steps": "infinitely fast"}


def rows(results_dir: Path) -> Iterator[dict[str, Any]]:
    for run in finished("sizes/virtual", [results_dir])[0].values():
        config, values = configured.whole(RunFolder(run.folder).config_file), run.values
        method = "power_sgd" if "power_sgd" in values["variant"] else values["algorithm"]
        own = {**config.algorithm, **config["compression"]}
        changed = [key for key, usual in USUAL.get(method, {}).items() if own[key] != usual]
        saved_s = values["wait_s"] * (1 - FROM_1M_TO_30M) if method == "power_sgd" and not changed else 0
        yield {
            "data": DATA[values["dataset"]],
            "width": config.model.get("width") or config.model["hidden"][0],
            "method": method,
            "change": " ".join(f"{key}={own[key]}" for key in changed),
            "steps": values["iterations"],
            "seconds": values["training_time_s"] - saved_s,
        } | {key: values[key] for key in ("nodes", "loss")}


def speedups(results_dir: Path = KEPT) -> pd.DataFrame:
    """Return, for each run, how many times as many steps and seconds one machine needs to reach its loss."""
    frame = pd.DataFrame(rows(results_dir))
    frame["parameters"] = [SIZES[int(rank) - 1] for rank in frame.groupby("data").width.rank(method="dense")]
    parts = []
    for _, runs in frame.groupby(["data", "parameters"]):
        alone = runs[runs.nodes == 1].groupby("steps", as_index=False)[["seconds", "loss"]].mean()
        reference = [ladder.Point(steps, seconds, 0, loss) for steps, seconds, loss in alone.to_numpy()]
        several = runs[runs.nodes > 1]
        needed = pd.DataFrame([ladder.at_loss(reference, loss) for loss in several.loss], index=several.index)
        parts.append(several.assign(steps=needed.steps / several.steps, seconds=needed.seconds / several.seconds))
    return pd.concat(parts)


def by_size(frame: pd.DataFrame, data: str, clock: str) -> pd.DataFrame:
    """Return the mean speed-ups, with a row for each method and a column for each size."""
    return frame[(frame.data == data) & (frame.change == "")].pivot_table(clock, "method", "parameters")[SIZES]


def ranking(frame: pd.DataFrame) -> Iterator[Sequence[str]]:
    scores = "regret at 200k", "regret at 1M", "correlation at 200k", "correlation at 1M"
    yield "links", "data", "best at 20k", "best at 1M", *scores
    for clock, links in CLOCKS.items():
        for data in DATA.values():
            means = by_size(frame, data, clock)
            small, _, large = means.idxmax()
            regrets, correlations = means.max() / means.loc[small], means.rank().corr()[SIZES[0]]
            numbers = (f"{each[size]:.2f}" for each in (regrets, correlations) for size in SIZES[1:])
            yield links, data, f"`{small}`", f"`{large}`", *numbers


def settings(frame: pd.DataFrame) -> Iterator[Sequence[str]]:
    means = frame[frame.method == "diloco"].pivot_table("seconds", "change", ["data", "parameters"])
    ratios = (means / means.loc[""]).drop("").dropna(axis="columns")
    columns = [(data, size) for data in DATA.values() for size in SIZES if (data, size) in ratios]
    yield "change", *(f"{data}: {size}" if size == SIZES[0] else size for data, size in columns)
    for change, row in ratios[columns].iterrows():
        yield f"`{change}`", *(f"{ratio:.2f}" for ratio in row)


def markdown(table: Iterable[Sequence[str]]) -> str:
    header, *body = ([*map(markdown_prose, row)] for row in table)
    return "".join(f"| {' | '.join(row)} |\n" for row in (header, ["---"] * len(header), *body))


def page(frame: pd.DataFrame) -> str:
    """Return the page with a new table after each marker."""
    tables = {make.__name__: markdown(make(frame)) for make in (ranking, settings)}
    return re.sub(r"(<!-- (\w+) -->\n)(\|.*\n)*", lambda match: match[1] + tables[match[2]], PAGE.read_text())


def figure(frame: pd.DataFrame) -> Figure:
    drawn = Figure(figsize=(9, 6), layout="constrained")
    for axes, (clock, links) in zip(drawn.subplots(2, 3, sharey="row"), CLOCKS.items(), strict=True):
        axes[0].set_ylabel(f"speed-up over one machine,\n{links} links")
        for axis, data in zip(axes, DATA.values(), strict=True):
            for marker, (method, means) in zip("osD^vPX*<>h", by_size(frame, data, clock).iterrows(), strict=True):
                axis.plot(SIZES, means, marker=marker, label=method, color="black" if method == "sparseloco" else None)
            axis.set(title=data, xlabel="parameters")
    drawn.legend(handles=drawn.axes[0].lines, loc="outside lower center", ncols=6)
    return drawn


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--results-dir", type=Path, default=KEPT, help="`results` for runs that you made yourself")
    frame = speedups(parser.parse_args().results_dir)
    PAGE.write_text(page(frame))
    with mpl.rc_context(STYLE):
        figure(frame).savefig(ROOT / "results/methods/model_sizes.png", dpi=110)


if __name__ == "__main__":
    main()
