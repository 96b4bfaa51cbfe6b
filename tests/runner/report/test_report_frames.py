"""Means over seeds agree with numpy, and runs with different settings are kept apart."""

import numpy as np
import pytest
from fake_runs import finished
from hypothesis import given
from hypothesis import strategies as st
from refusals import refused

from distsgd.runner.report import frames, tables

finite = st.floats(-1e4, 1e4)  # a larger cross-entropy counts as diverged


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from(["sgp", "dpsgd"]), finite), min_size=1, max_size=12))
def test_means_over_seeds_agree_with_numpy(rows: list[tuple[str, float]]) -> None:
    frame = frames.summaries([finished(algorithm=a, seed=i, loss_mean_model=x) for i, (a, x) in enumerate(rows)])
    for row in frames.fold(frame, ["algorithm"], ["loss_mean_model"]):
        values = [x for a, x in rows if a == row["algorithm"]]
        assert row["runs"] == row["loss_mean_model_n"] == len(values)
        assert row["loss_mean_model_mean"] == pytest.approx(np.mean(values), rel=1e-9, abs=1e-6)
        if len(values) == 1:
            assert row["loss_mean_model_std"] is None
        else:
            assert row["loss_mean_model_std"] == pytest.approx(np.std(values, ddof=1), rel=1e-9, abs=1e-6)
        assert (row["loss_mean_model_low"], row["loss_mean_model_high"]) == (min(values), max(values))


def test_settings_that_follow_from_others_do_not_become_columns() -> None:
    runs = [
        finished(algorithm=a, topology=t, nodes=n) for a, t in (("sgp", "ring"), ("dpsgd", "torus")) for n in (2, 4)
    ]
    assert frames.row_keys(frames.summaries(runs)) == ["method", "workers"]
    runs.append(finished(algorithm="sgp", topology="torus", nodes=2))
    assert frames.row_keys(frames.summaries(runs)) == ["method", "workers", "topology"]


@pytest.mark.parametrize(
    ("key", "values"), [("topology", ["ring", "torus"]), ("settings", ["", "model.hidden=[16]"]), ("lr", [0.1, 0.2])]
)
def test_a_setting_that_the_user_varied_gets_a_column(key: str, values: list[object]) -> None:
    """The setting gets a column even if the runs also differ in their seeds or nodes."""
    by_seed = [finished(nodes=4, seed=seed, **{key: value}) for seed, value in enumerate(values)]
    assert key in frames.row_keys(frames.summaries(by_seed))
    if key != "lr":  # the learning rate scales with the number of nodes
        by_nodes = [finished(nodes=nodes, seed=0, **{key: value}) for nodes, value in zip((2, 4), values, strict=True)]
        assert key in frames.row_keys(frames.summaries(by_nodes))


@pytest.mark.parametrize(
    ("one", "other", "key", "facts"),
    [
        ({"clock": "wall"}, {"clock": "virtual"}, "clock", ["virtual and wall", "--where clock=virtual"]),
        ({"experiment": "sgp/laptop"}, {"experiment": "sgp/tuning_virtual"}, "scale", ["laptop and virtual"]),
    ],
)
def test_mixtures_are_refused_unless_they_are_asked_for(one, other, key, facts) -> None:
    frame = frames.summaries([finished(**one), finished(**other)])
    with refused(key, mentions=[*facts, "--mixed"]):
        frames.refuse_mixtures(frame)
    frames.refuse_mixtures(frame, ["nodes", key])
    assert key in [column.key for column in tables.comparison(frame).columns]  # --mixed gives separate rows
    frames.refuse_mixtures(frames.summaries([finished(experiment="demo"), finished(experiment="sgp/laptop")]))
