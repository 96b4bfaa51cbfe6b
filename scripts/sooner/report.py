"""Turns the race's rows into a table and a figure."""

from pathlib import Path

import numpy as np
import pandas as pd
from matplotlib.figure import Figure

from sooner.runs import ALONE, LINKS

WAYS = {"start": "distsgd start", "grow": "--batch grow", "ddp": "DDP"}
COLOURS = "#0072b2", "#e69f00", "#999999"
BACKING = {"facecolor": "white", "edgecolor": "none", "pad": 0}
SECOND = {1: "two equal machines", 3: "the second is 3 times slower", 30: "the second is 30 times slower"}


def judged(rows: pd.DataFrame) -> pd.DataFrame:
    """Add each run's worth, which is the part of the script's steps with which it reaches that loss alone.

    A worth above 1 counts as 1. A run that was ended early has no loss, and gets 1 too.
    """
    alone = rows[rows.way.isin([*ALONE])].drop_duplicates(["way", "steps"]).groupby("steps").loss.mean()
    alone_s = rows[(rows.way == "alone") & (rows.step_s > 0)].seconds.mean()
    races = rows[~rows.way.isin([*ALONE])].copy()
    races["sooner"] = alone_s / races.seconds
    races["worth"] = np.exp(np.interp(-races.loss, -alone, np.log(alone.index))) / races.steps
    races["speed"] = races.sooner * races.worth.fillna(1)
    return races


def table(races: pd.DataFrame) -> str:
    lines = ["| way | machines | link | ends sooner | held-out loss | worth | speed to that loss | `auto` chose |"]
    lines.append("|---|---|---|--:|--:|--:|--:|---|")
    for row in races.fillna({"chosen": ""}).to_dict("records"):
        result = f"{row['loss']:.4f} | {row['worth']:.2f} |" if pd.notna(row["loss"]) else "| | at most"
        way = WAYS.get(row["way"], f"distsgd start, {row['way']}")
        names = f"{way} | {SECOND[row['slower']]} | {row['link']}"
        lines.append(f"| {names} | {row['sooner']:.2f} | {result} {row['speed']:.2f} | {row['chosen'].strip('; ')} |")
    return "\n".join(lines) + "\n"


def _centre(link: str, place: int) -> float:
    return [*LINKS].index(link) + 0.3 * (place - 1)


def draw(races: pd.DataFrame, path: Path) -> None:
    figure = Figure(figsize=(10, 3.4), layout="constrained")
    for axes, (slower, title) in zip(figure.subplots(1, 3, sharey=True), SECOND.items(), strict=True):
        for place, (way, label) in enumerate(WAYS.items()):
            own = races[(races.way == way) & (races.slower == slower)]
            centres = [_centre(each, place) for each in own.link]
            bars = axes.bar(centres, own.speed, 0.28, color=COLOURS[place], label=label)
            bounds = ["at\nmost\n" * pd.isna(loss) for loss in own.loss]
            texts = [f"{bound}{speed:.2f}" for bound, speed in zip(bounds, own.speed, strict=True)]
            axes.bar_label(bars, texts, fontsize=7, bbox=BACKING, padding=1)
            for link in {*LINKS} - {*own.link}:
                axes.text(_centre(link, place), 0.03, "not run", rotation=90, ha="center", fontsize=7, color="grey")
        axes.axhline(1, color="black", linewidth=0.8, linestyle=":", zorder=0)
        axes.set(title=title, xlim=(-0.55, 2.55))
        axes.set_xticks(range(len(LINKS)), [each.replace(", ", "\n") for each in LINKS])
        axes.spines[["top", "right"]].set_visible(False)
    figure.axes[0].set_ylabel("speed to the same loss\n(the faster machine alone = 1)")
    figure.axes[-1].legend(*figure.axes[0].get_legend_handles_labels(), frameon=False)
    figure.savefig(path, dpi=130)
