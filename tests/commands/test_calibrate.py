"""`experiments calibrate` recovers known links, and writes a cluster file that the simulator accepts."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from commandline import PATIENCE_S, content, environment, the_run, type_in
from hypothesis import given
from hypothesis import strategies as st
from typer.testing import CliRunner

from distsgd.runner.cluster import calibration
from distsgd.runner.cluster.links import Link, Network
from distsgd.runner.commands import calibrate
from distsgd.runner.experiments import app

RUN = ("algorithm=sgp", "nodes=2", "model.hidden=[16]", "batch_size=8")


@given(
    kind=st.sampled_from(["exchange", "all-reduce"]),
    processes=st.integers(2, 8),
    latency_s=st.floats(1e-6, 1e-2),
    bandwidth=st.floats(1e7, 1e11),
)
def test_a_link_that_is_as_the_clock_has_it_is_found_again(kind, processes, latency_s, bandwidth):
    link = Link(latency_s, bandwidth)
    seconds = {n: calibration.operation_s(kind, processes, n, link) for n in (4, 10**6, 10**9)}
    found = calibration.fit_link(kind, processes, seconds)
    assert found.latency_s == pytest.approx(latency_s, rel=1e-6)
    assert found.bandwidth == pytest.approx(bandwidth, rel=1e-6)


def test_what_is_fitted_is_what_the_clock_charges():
    inter, reduction, workers, nbytes = Link(1e-4, 1e9), Link(2e-3, 1e8), 4, 10**6
    network = Network(workers, 1, 1, inter, inter, {}, reduction_link=reduction)
    head_s = network.leave(network.link(0, 1, 0.0), 0, nbytes, 0.0)
    one_message_s = network.arrive(inter, 1, nbytes, head_s)
    assert one_message_s == pytest.approx(calibration.operation_s("exchange", workers, nbytes, inter))
    reduced_s = network.all_reduce_s(range(workers), nbytes, 0.0)
    assert reduced_s == pytest.approx(calibration.operation_s("all-reduce", workers, nbytes, reduction))


def test_messages_that_do_not_grow_with_their_size_are_no_measurement():
    with pytest.raises(RuntimeError, match="not slower than small ones"):
        calibration.fit_link("exchange", 2, {4: 1e-3, 10**6: 1e-5})


@given(sigma=st.floats(0.05, 0.8), processes=st.integers(2, 8))
def test_the_spread_is_that_by_which_the_slowest_is_slower(sigma, processes):
    times = 0.01 * np.exp(sigma * np.random.default_rng(0).standard_normal((processes, 4000)))
    found = calibration.fit_compute(times)
    assert found.seconds == times.mean()
    assert found.sigma == pytest.approx(sigma, rel=0.1)
    assert calibration.fit_compute(np.full((processes, 5), 0.01)).sigma < 1e-3


@pytest.mark.multiproc
@pytest.mark.slow
def test_a_simulated_run_takes_what_is_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def forked(module: str, *words: str) -> None:
        done = type_in(*words, cwd=tmp_path)
        assert (module, done.status) == ("main", 0), done.stdout + done.stderr

    command = [sys.executable, "-m", "distsgd.runner.experiments", "calibrate", "mine", "algorithm=allreduce"]
    done = subprocess.run(
        [*command, *RUN[1:], "--steps", "18"],
        cwd=tmp_path,
        env=environment(),
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    before = (tmp_path / "calibrated/cluster/mine.yaml").read_text()
    monkeypatch.setattr(calibrate, "_call", forked)  # the first measurement has tested it with new interpreters
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.chdir(tmp_path)
    again = CliRunner().invoke(app, ["calibrate", "mine", *RUN, "--steps", "12"], catch_exceptions=False)
    assert again.exit_code == 0, again.output
    assert "exchange: latency" in again.stdout
    assert (tmp_path / "calibrated/cluster/mine.yaml").read_text() != before  # it measured again
    mine = ("launcher=simulated", "cluster=mine", "--config-dir", "calibrated")
    simulated = type_in(*RUN, *mine, "epochs=1", cwd=tmp_path)
    assert simulated.status == 0, simulated.stderr
    summary = content(the_run(tmp_path) / "summary.json")
    assert (summary["clock"], summary["cluster"]) == ("virtual", "mine")
    assert summary["compute_s"] > 0
    assert summary["wait_s"] > 0


@pytest.mark.slow
def test_one_process_has_no_messages_to_measure(tmp_path: Path) -> None:
    done = type_in("calibrate", "mine", "nodes=1", cwd=tmp_path, command="experiments")
    assert done.status == 2
    assert "nodes=1: " in done.stderr
    assert "algorithm.worker=node" in done.stderr
    assert not (tmp_path / "calibrated").exists()
