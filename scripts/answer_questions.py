"""Print the verdicts of the studies `questions/*`, as in results/methods/questions.md. This trains nothing.

Each row compares the final held-out loss of two methods, seed by seed. The verdict is "undecided" if the 95 % t
interval of the differences includes 0. Runs that are not in results/runs are taken from results/showcase.

"All peers" uses NoLoCo's update, but averages over all workers. The limits of these studies:

- The runs see 204,800 tokens, and end near a bigram model's loss, after 38 outer steps.
- The intervals ignore the error of tuning. One seed chose the outer settings, at twice the final inner rate. That rate,
  and the outer momentum of `one_peer`, are the lowest that we tried with an outer step.
- The outer step also raises the effective learning rate after step 96.
- Top-k is applied to each worker's outer gradient, and again to their mean.
- Not tried: other periods, top-k fractions or data, Muon, more workers, and comparisons at equal time or bytes.
"""

import argparse
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from matplotlib.figure import Figure

from distsgd.runner.claims.answers import interval
from distsgd.runner.claims.assumptions import Conditions
from distsgd.runner.claims.evidence import Evidence, Values
from distsgd.runner.request import catalogue
from distsgd.runner.runs.archives import kept_beside
from distsgd.runner.studies.study_runs import runs_of

DILOCO: Conditions = {
    "algorithm": "allreduce_then_diloco",
    "nodes": 4,
    "algorithm.then.base._target_": None,
    "compression": "none",
}
METHODS: dict[str, Conditions] = {
    "AllReduce": {"algorithm": "allreduce"},
    "local SGD": {"algorithm": "post_local_sgd"},
    "DiLoCo": DILOCO,
    "SNOO": DILOCO | {"algorithm.then.base._target_": "distsgd.algorithms.allreduce.AllReduce"},
    "top-k with feedback": {"compression.feedback": True},
    "top-k without feedback": {"compression.feedback": False},
    "all peers": DILOCO | {"nodes": 8},
    "one peer": {"algorithm": "allreduce_then_noloco"},
}
COMPARISONS = {  # by study
    "outer_step": [("SNOO", "AllReduce"), ("DiLoCo", "local SGD"), ("DiLoCo", "SNOO"), ("DiLoCo", "AllReduce")],
    "top_k": [
        ("top-k with feedback", "DiLoCo"),
        ("top-k without feedback", "DiLoCo"),
        ("top-k with feedback", "top-k without feedback"),
    ],
    "one_peer": [("one peer", "all peers")],
}


def read_losses(places: Sequence[Path]) -> dict[str, Values]:
    """Return each method's final losses."""
    studies = [catalogue.load(f"questions/{name}") for name in COMPARISONS]
    evidence = Evidence.of("questions/virtual", places, partial(runs_of, studies, "virtual", places))
    return {name: evidence.trained("loss", **conditions) for name, conditions in METHODS.items()}


def verdict(differences: Values) -> str:
    """Judge a method by how much its losses exceed another's."""
    low, high = interval(differences.of.values())
    return "worse" if low > 0 else "better" if high < 0 else "undecided"


def table(losses: dict[str, Values]) -> str:
    lines = [
        "| study | method (loss) | against (loss) | difference | 95 % interval | seeds | verdict |",
        "|---|---|---|--:|--:|--:|---|",
    ]
    for study, pairs in COMPARISONS.items():
        for a, b in pairs:
            gap = losses[a] - losses[b]
            low, high = interval(gap.of.values())
            lines.append(
                f"| `{study}` | {a} ({losses[a].mean:.3f}) | {b} ({losses[b].mean:.3f}) | {gap.mean:+.3f} "
                f"| {low:+.3f} to {high:+.3f} | {len(gap.of)} | {verdict(gap)} |"
            )
    return "\n".join(lines)


def figure(losses: dict[str, Values]) -> Figure:
    """Draw one panel per study, with each seed's difference and the interval of their mean."""
    drawn = Figure(figsize=(9, 4.8), dpi=110, layout="constrained")
    panels = drawn.subplots(len(COMPARISONS), sharex=True, height_ratios=[*map(len, COMPARISONS.values())])
    for panel, (study, pairs) in zip(panels, COMPARISONS.items(), strict=True):
        for row, (a, b) in enumerate(pairs):
            gaps = [*(losses[a] - losses[b]).of.values()]
            panel.hlines(row, *interval(gaps), linewidth=10, alpha=0.4, label="95 % interval of the mean")
            panel.plot(gaps, [row] * len(gaps), "k.", label="one seed")
        panel.axvline(0, color="grey", linewidth=1)
        panel.set_yticks(range(len(pairs)), [f"{a} against {b}" for a, b in pairs])
        panel.set_ylim(len(pairs) - 0.5, -0.5)
        panel.set_title(catalogue.load(f"questions/{study}").title, loc="left", fontsize=11)
    panels[-1].set_xlabel("difference in loss (nats per byte); below 0, the first is better")
    drawn.legend(*panels[-1].get_legend_handles_labels(), loc="outside lower right", ncols=2, frameon=False)
    return drawn


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--results-dir", type=Path, default=Path("results"))
    parser.add_argument("--figure", type=Path, help="also draw the differences into this file")
    arguments = parser.parse_args()
    losses = read_losses([arguments.results_dir, kept_beside(arguments.results_dir)])
    print(table(losses))
    if arguments.figure:
        figure(losses).savefig(arguments.figure)


if __name__ == "__main__":
    main()
