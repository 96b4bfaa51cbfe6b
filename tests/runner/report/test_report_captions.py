"""Titles and captions say what a reader cannot see from the lines of a figure."""

import json
from pathlib import Path

from fake_runs import write_run
from matplotlib.figure import Figure

from distsgd.runner.report import captions, figures, looks
from distsgd.runner.runs.finding import find_runs


def caption(results: Path, x: str = "epoch", by: list[str] | None = None) -> str:
    figure, _, _ = figures.draw(find_runs(results), x=x, y=None, by=by)
    return " ".join(figure.legends[0].get_title().get_text().split())


def test_estimated_bytes_get_a_caution_and_recorded_bytes_do_not(tmp_path: Path) -> None:
    path = write_run(tmp_path, identity="aa") / "evaluations.jsonl"
    assert captions.ESTIMATED_BYTES in caption(tmp_path, "bytes_sent")
    assert "Caution" not in caption(tmp_path)
    rows = map(json.loads, path.read_text().splitlines())
    path.write_text("".join(json.dumps(row | {"bytes_sent": row["step"]}) + "\n" for row in rows))
    assert "Caution" not in caption(tmp_path, "bytes_sent")


def test_the_caption_names_the_method_if_the_legend_does_not(tmp_path: Path) -> None:
    for topology in ("ring", "torus"):
        write_run(tmp_path, identity=topology, topology=topology)
    assert "All runs use sgp." in caption(tmp_path, by=["topology"])
    assert "All runs" not in caption(tmp_path, by=["method", "topology"])


def test_the_caption_gives_a_changed_bandwidth(tmp_path: Path) -> None:
    slow = "cluster.inter.bandwidth=12500000.0"
    write_run(tmp_path, identity="aa", clock="virtual", cluster="10gbe", time_as_for="a GPT", settings=slow)
    assert "10gbe set to 100 Mbit/s" in caption(tmp_path)


def test_only_a_long_title_breaks_after_its_colon() -> None:
    figure = Figure(figsize=(4, 3))
    assert looks.fill_title(figure, "Loss: digits, mlp") == "Loss: digits, mlp"
    assert looks.fill_title(figure, "Largest consensus distance: digits, mlp, 16 nodes").endswith(
        ":\ndigits, mlp, 16 nodes"
    )
