"""What users have typed stays text in every figure."""

from xml.etree import ElementTree

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from sweep_runs import write

from distsgd.runner.report import figures
from distsgd.runner.report.finishing import Finish, finish, for_a_paper, whole_caption
from distsgd.runner.report.naming import for_a_figure
from distsgd.runner.report.searches import Tried, draw_searches
from distsgd.runner.report.splits import draw_splits
from distsgd.runner.runs.finding import find_runs

TEXTS = ["_$5 or 50% of $6", r"_a$\b%$", "_US$", "$HOME/$USER"]
KINDS = [
    {"x": "epoch", "by": ["method", "topology"]},
    {"x": "epoch", "panels": ["topology"]},
    {"x": "topology"},
    {"x": "time", "ends": True},
    {"x": "nodes", "y": "time_split"},
]


def shown(figure):
    """Return the texts of the figure as one. Math would be cut into single letters."""
    texts = ElementTree.fromstring(figures.rendered(figure, "svg")).findall(".//{*}text")
    assert not any(len(text) for text in texts)
    return " ".join(text.text for text in texts)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("text", TEXTS)
def test_names_stay_text(tmp_path, text, kind):
    names = {key: f"{text}/{key}" for key in ("algorithm", "topology", "dataset", "model", "experiment")}
    for graph in ("", "2"):
        write(tmp_path, **names | {"topology": names["topology"] + graph})
    figure = figures.draw(find_runs(tmp_path), **{"y": None, "by": None} | kind)[0]
    drawn = "".join(shown(figure).split())
    assert all("".join(name.split()) in drawn for name in names.values())
    assert names["experiment"] in whole_caption(figure)
    assert "".join(names["algorithm"].split()) in "".join(shown(for_a_paper(figure, (3.3, 3))).split())


@pytest.mark.parametrize("text", TEXTS)
def test_titles_and_renamed_lines_stay_text(tmp_path, text):
    write(tmp_path, "_$1 or $2")
    figure = figures.draw(find_runs(tmp_path), x="epoch", y=None, by=None)[0]
    finish(figure, Finish(title=f"{text} title", lines=["_$1 or $2=_$3 or $4"]))
    assert f"{text} title" in shown(figure)
    assert "_$3 or $4" in shown(figure)


def test_searches_and_splits_keep_their_titles():
    assert TEXTS[1] in shown(draw_searches([Tried(TEXTS[1], "sgp", "lr", "loss", {0.1: 1, 0.2: 2}, 0.1)]))
    assert TEXTS[1] in shown(draw_splits({TEXTS[1]: np.ones((2, 2))}))


@settings(max_examples=60)
@given(st.text("$$\\%_^{a1 ", max_size=12), st.integers(1, 12))
def test_any_text_can_be_drawn_at_any_width(text, width):
    from matplotlib.figure import Figure

    figure = Figure(figsize=(1, 1))
    figure.text(0, 0, for_a_figure(for_a_figure(text), width))
    figure.draw_without_rendering()


def test_a_formula_is_never_wrapped():
    assert for_a_figure("the sum $a + b$ costs $5", 7) == "the sum\n$a + b$ costs\n\\$5"
