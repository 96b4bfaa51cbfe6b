"""Turns the race's rows into a table and a figure."""

from pathlib import Path

import numpy as np
import pandas as pd
from matplotlib.figure import Figure

from sooner.runs import ALONE, LINKS

WAYS = {"start": "distsgd start", "ddp": "DDP", "grow": "--batch grow"}
COLOURS = {"start": "#0072b2", "ddp": "#999999"}
BACKING = {"facecolor": "white", "edgecolor": "none", "pad": 0}
SETUPS = {  # by the number of machines, the slowness of the second, and the job
    (2, 1, "LoRA"): "two equal machines",
    (2, 3, "LoRA"): "the second is 3 times slower",
    (4, 1, "LoRA"): "four equal machines",
    (2, 1, "full"): "two machines, full fine-tuning",
}


def judged(rows: pd.DataFrame) -> pd.DataFrame:
    """Add each run's worth, which is the part of the script's steps with which it reaches that loss alone.

    A worth above 1 counts as 1. A run of DDP that was ended early has no loss, and gets 1 too.
    """
    alone = rows[rows.way.isin([*ALONE])].drop_duplicates(["way", "steps"]).groupby("steps").loss.mean()
    alone_s = rows[(rows.way == "alone") & (rows.step_s > 0)].seconds.mean()
    races = rows[~rows.way.isin([*ALONE])].copy()
    races["setup"] = [SETUPS[each] for each in zip(races.machines, races.slower, races.job, strict=True)]
    races["sooner"] = alone_s / races.seconds
    races["worth"] = np.exp(np.interp(-races.loss, -alone, np.log(alone.index))) / races.steps
    races["speed"] = races.sooner * races.worth.fillna(1)
    return races


def table(races: pd.DataFrame) -> str:
    lines = ["| way | machines | link | ends sooner | held-out loss | worth | speed to that loss | `auto` chose |"]
    lines.append("|---|---|---|--:|--:|--:|--:|---|")
    for row in races.fillna({"chosen": ""}).to_dict("records"):
        result = f"{row['loss']:.4f} | {row['worth']:.2f} |" if pd.notna(row["loss"]) else "| |"
        way = WAYS.get(row["way"], f"distsgd start, {row['way']}")
        names = f"{way} | {row['setup']} | {row['link']}"
        lines.append(f"| {names} | {row['sooner']:.2f} | {result} {row['speed']:.2f} | {row['chosen'].strip('; ')} |")
    return "\n".join(lines) + "\n"


def draw(races: pd.DataFrame, path: Path) -> None:
    panels = {setup: own for setup in SETUPS.values() if len(own := races[races.setup == setup])}
    widths = [own.link.nunique() + 0.4 for own in panels.values()]
    figure = Figure(figsize=(10, 3.4), layout="constrained")
    figure.subplots(1, len(panels), sharey=True, width_ratios=widths)
    for axes, (setup, own) in zip(figure.axes, panels.items(), strict=True):
        links = [each for each in LINKS if each in {*own.link}]
        for place, (way, colour) in enumerate(COLOURS.items()):
            runs = own[own.way == way]
            centres = [links.index(each) + 0.4 * place - 0.2 for each in runs.link]
            bars = axes.bar(centres, runs.speed, 0.38, color=colour, label=WAYS[way])
            axes.bar_label(bars, fmt="%.2f", fontsize=8, bbox=BACKING, padding=1)
        axes.axhline(1, color="black", linewidth=0.8, linestyle=":", zorder=0)
        axes.set_title(setup.replace(", ", ",\n"), fontsize=10)
        axes.margins(y=0.08)
        axes.set_xlim(-0.7, len(links) - 0.3)
        axes.set_xticks(range(len(links)), [each.replace(", ", "\n") for each in links], fontsize=9)
        axes.spines[["top", "right"]].set_visible(False)
    figure.axes[0].set_ylabel("speed to the same loss\n(the fastest machine alone = 1)")
    figure.axes[0].legend(frameon=False)
    figure.savefig(path, dpi=130)
