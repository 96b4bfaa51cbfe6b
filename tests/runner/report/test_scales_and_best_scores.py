"""An axis has the scale that is asked for, and a table shows a run's best score or the mean of its last ones."""

import math

import pytest
from sweep_runs import write

import distsgd
from distsgd.errors import ConfigError


@pytest.fixture
def results(tmp_path):
    write(tmp_path, "dpsgd", seed=0, losses=(1.0, 0.25, 0.5, 0.75))
    write(tmp_path, "dpsgd", seed=1, losses=(3.0, 2.0, 1.0, 2.0))
    write(tmp_path, "sgp", seed=0, losses=(1.0, 0.5, None))
    return tmp_path


def test_the_best_and_the_last_are_taken_of_each_run_before_the_mean_over_seeds(results):
    values = ["loss", "loss_best", "top1_best", "loss_last1", "loss_last2", "loss_last9"]
    table = distsgd.table(values=values, results_dir=results)
    steady, diverged = ([row[f"{value}_mean"] for value in values] for _, row in table.iterrows())
    assert steady == pytest.approx([1.375, 0.625, 0.65, 1.375, 1.0625, 1.3125])
    assert diverged == pytest.approx([math.nan, 0.5, 2 / 3, math.nan, math.nan, math.nan], nan_ok=True)
    assert any("too optimistic" in note for note in table.attrs["notes"])


def test_a_grid_and_a_figure_show_the_best_too(results):
    grid = distsgd.table(rows="seed", columns="algorithm", values="loss_best", results_dir=results)
    assert grid["loss_best[algorithm=dpsgd]_mean"].tolist() == [0.25, 1.0]
    [axis] = distsgd.plot(y="top1_best", where="algorithm=dpsgd", results_dir=results).axes
    assert axis.lines[0].get_ydata() == pytest.approx([65])


@pytest.mark.parametrize("value", ["tpo1_last5", "top1_last0", "epoch_time_s_best", "top1_workers_std_best"])
def test_a_value_without_a_curve_or_without_a_best_is_refused(results, value):
    with pytest.raises(ConfigError, match=value):
        distsgd.table(values=value, results_dir=results)


@pytest.mark.parametrize("axes", [{}, {"x": "bytes_sent"}, {"x": "time", "ends": True}, {"x": "workers"}])
@pytest.mark.parametrize("scale", ["log", "linear"])
def test_a_scale_changes_no_point_and_hides_none(results, axes, scale):
    asked = {"y": "loss", "where": "algorithm=dpsgd", "results_dir": results, **axes}
    plain, scaled = distsgd.plot(**asked), distsgd.plot(**asked, xscale=scale, yscale=scale)
    for before, axis in zip(plain.axes, scaled.axes, strict=True):
        assert axis.get_xscale() == axis.get_yscale() == scale
        assert axis.lines[0].get_xydata().tolist() == before.lines[0].get_xydata().tolist()
        assert all(axis.viewLim.contains(*point) for point in axis.lines[0].get_xydata())


@pytest.mark.parametrize(
    ("asked", "said"),
    [
        ({"yscale": "logit"}, "log or linear"),
        ({"x": "method", "xscale": "log"}, "has names"),
        ({"yscale": "log", "ylim": (0, 1)}, "must be positive"),
    ],
)
def test_a_scale_that_cannot_be_drawn_is_refused(results, asked, said):
    with pytest.raises(ConfigError, match=said):
        distsgd.plot(results_dir=results, **asked)
