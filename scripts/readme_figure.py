"""Draw the study communication/headline from its kept runs: the time that each method needs to reach a loss.

    python scripts/readme_figure.py        # writes results/headline.png

`run-experiment experiment=communication/headline` makes the runs.
"""

from collections import defaultdict
from pathlib import Path
from statistics import mean

from matplotlib.figure import Figure

from distsgd.runner.report.frames import summaries, with_spent_to
from distsgd.runner.runs.finding import find_runs

RESULTS = Path(__file__).parents[1] / "results"
LOSS = 2.0
ONE_MACHINE = "one machine alone"
LABELS = {"allreduce": "AllReduce (DDP)", "diloco": "DiLoCo", "streaming_diloco": "Streaming DiLoCo, 4 bits"}


def seconds_by_method() -> dict[str, list[float]]:
    """Return each seed's time to reach the loss, with the fastest method first."""
    runs = find_runs(RESULTS / "showcase", "communication/headline_virtual")
    frame, _ = with_spent_to(summaries(runs), LOSS)
    seconds = defaultdict(list)
    for run in frame.to_dict("records"):
        label = "AllReduce with PowerSGD" if "power_sgd" in run["variant"] else LABELS[run["algorithm"]]
        seconds[ONE_MACHINE if run["nodes"] == 1 else label].append(run["time_to_target_s"])
    return dict(sorted(seconds.items(), key=lambda item: (item[0] != ONE_MACHINE, mean(item[1]))))


def main() -> None:
    figure = Figure(figsize=(8, 2.3), layout="constrained")
    figure.suptitle(f"Time to a loss of {LOSS} on four machines with 1 Gbit/s links", fontweight="bold")
    axes = figure.subplots()
    for label, seconds in seconds_by_method().items():
        middle = mean(seconds)
        spread = [[max(0, middle - min(seconds))], [max(0, max(seconds) - middle)]]
        bar = axes.barh(label, middle, xerr=spread, color="#999999" if label == ONE_MACHINE else "#0072B2")
        axes.bar_label(bar, [f"{middle:.0f} s"], padding=4)
        print(f"{label}: {middle:.0f} s")
    axes.set_xlabel(f"simulated seconds (mean and range of {len(seconds)} seeds)")
    axes.margins(x=0.09)
    axes.spines[["top", "right"]].set_visible(False)
    figure.savefig(RESULTS / "headline.png", dpi=110)


if __name__ == "__main__":
    main()
