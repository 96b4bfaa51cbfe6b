"""Reports show the loss of a text run wherever they show the top-1 of an image run."""

import json
import math
from pathlib import Path

import numpy as np
import pytest
from fake_runs import write_run
from typer.testing import CliRunner

from distsgd.runner.experiments import app
from distsgd.runner.report import figures
from distsgd.runner.runs.finding import find_runs

TEXT = {
    "dataset": "shakespeare",
    "model": "gpt",
    "judged_by": "loss",
    "bytes_per_token": 4.0,
    "tokens": 90_000,
    "epochs": 3,
}


@pytest.fixture
def results(tmp_path: Path) -> Path:
    for number, (algorithm, loss) in enumerate({"allreduce": 2.0, "sgp": 2.5}.items()):
        write_run(tmp_path, identity=f"text{number}", algorithm=algorithm, loss_mean_model=loss, **TEXT)
    return tmp_path


def said(results: Path, *typed: str) -> str:
    done = CliRunner().invoke(app, [*typed, "--results-dir", str(results)])
    assert done.exit_code == 0, done.output
    return done.stdout


def table(results: Path, *typed: str) -> tuple[list[str], list[dict[str, float]]]:
    found = json.loads(said(results, "table", "--format", "json", *typed))
    return [*found["rows"][0]], found["rows"]


def test_a_table_has_the_loss_in_place_of_the_accuracy(results: Path) -> None:
    keys, _ = table(results)
    assert "loss_mean_model" in " ".join(keys)
    assert "top1" not in " ".join(keys)
    assert "loss" in said(results, "list")
    _, rows = table(results, "--values", "loss,perplexity,bits_per_byte")
    loss, perplexity, bits = (
        next(rows[0][key]["mean"] for key in rows[0] if key.startswith(name)) for name in ("loss", "perp", "bits")
    )
    assert (loss, perplexity) == (2.0, pytest.approx(math.e**2))
    assert bits == pytest.approx(2 / math.log(2) / 4)


def test_beside_images_both_are_shown(results: Path) -> None:
    write_run(results, identity="images", algorithm="sgp", epochs=3)
    keys = " ".join(table(results)[0])
    assert "top1_mean_model" in keys
    assert "loss_mean_model" in keys


def test_a_target_is_a_loss(results: Path) -> None:
    told = said(results, "table", "--target", "2.2")
    assert "Target: a loss of 2.2" in told
    assert "never" in told  # sgp only reaches 2.5


def test_curves_of_the_loss_against_tokens_steps_and_bytes(results: Path) -> None:
    for x, whole in {"tokens": 90_000, "step": 33, "bytes_sent": 4_500_000}.items():
        figure, name, problems = figures.draw(find_runs(results), x=x, y=None, by=None)
        assert (name, problems) == (f"loss-{x}", [])
        assert figure.axes[0].get_ylabel() == "loss (nats per token)"
        line = figure.axes[0].lines[0]
        np.testing.assert_allclose(line.get_xdata(), np.array([1, 2, 3]) / 3 * whole)
        assert line.get_ydata()[-1] == 2.0


def test_a_state_tells_the_loss(results: Path) -> None:
    rows = json.loads(said(results, "status", "--format", "json"))["rows"]
    assert [(row["top1"], row["loss"]) for row in rows] == [(None, 2.0), (None, 2.5)]


@pytest.mark.parametrize("command", ["list", "table"])
def test_a_table_of_losses_never_mentions_top1(results: Path, command: str) -> None:
    centre = {"evaluated_model": "centre", "top1_centre": 0.3, "loss_centre": 2.2}
    write_run(results, identity="centre", algorithm="diloco", **centre, **TEXT)
    text = said(results, command, "--format", "markdown")
    assert "evaluated model" in text
    assert "top-1" not in text
