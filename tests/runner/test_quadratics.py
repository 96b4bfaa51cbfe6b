"""Quadratics have the optimum, heterogeneity and noise that their settings name, on both runtimes."""

import json

import pytest
import torch
from harness import configure, run, simulated_run
from hypothesis import given, settings
from hypothesis import strategies as st
from refusals import refused

from distsgd.runner.problems.quadratics import LeastSquares, Quadratics
from distsgd.runner.simulator.consensus import SHORT, means_and_distances
from distsgd.runner.simulator.run import simulate
from distsgd.runner.training.evaluation import distance_between, mean_in_order

CPU = torch.device("cpu")


def quadratics(*overrides):
    made = Quadratics(configure("problem=quadratic", "launcher=simulated", *overrides))
    return made, LeastSquares(made, dtype=torch.float64)


def summary_of(folder, *overrides):
    simulate(configure("launcher=simulated", *overrides), folder, CPU)
    return json.loads((folder / "summary.json").read_text())


@settings(max_examples=8, deadline=None)
@given(st.integers(2, 9), st.integers(2, 6), st.sampled_from([0, 0.01, 1, 50]), st.integers(0, 99))
def test_the_optimum_and_the_heterogeneity_are_as_given(n, d, heterogeneity, seed):
    given = f"nodes={n} problem.dimension={d} problem.heterogeneity={heterogeneity} seed={seed} problem.distance=7"
    made, problem = quadratics(*given.split())
    batches = [made.batches(None, rank, seed)(0) for rank in range(n)]
    gradients = torch.stack([problem.gradient(made.optimum, batch)[1] for batch in batches])
    assert float(gradients.mean(0).norm()) < 1e-12
    assert float(gradients.square().sum(1).mean()) == pytest.approx(heterogeneity, abs=1e-12)
    assert float((problem.start_of(0) - made.optimum).norm()) == pytest.approx(7)
    assert torch.allclose(torch.linalg.svdvals(made.A), torch.linspace(1, 0.5, d).double())

    def f(x):
        return sum(float(problem.gradient(x, batch)[0]) for batch in batches) / n

    x = torch.ones(d, dtype=torch.float64)
    assert problem.evaluate(x, made.test_batches(1)).loss == pytest.approx(f(x) - f(made.optimum))


def test_the_noise_is_white_and_has_its_variance():
    made, problem = quadratics("problem.noise=3", "problem.heterogeneity=0", "problem.dimension=3", "problem.mu=0.1")
    batches = made.batches(None, 1, 0)
    noise = torch.stack([problem.gradient(made.optimum, batches(draw))[1] for draw in range(4000)])
    assert torch.allclose(noise.T @ noise / 4000, 3 * torch.eye(3).double(), atol=0.25)


def test_all_gpus_of_a_worker_have_its_objective():
    line = "problem=quadratic", "algorithm=dpsgd", "nodes=4", "steps=5"
    assert torch.equal(simulated_run(*line), simulated_run(*line, "gpus_per_node=2")[::2])


def test_gradient_descent_reaches_the_optimum(tmp_path):
    summary = summary_of(tmp_path, "problem=quadratic", "optimizer.lr=1", "steps=60", "problem.heterogeneity=9")
    assert summary["distance_to_optimum"] < 1e-9
    assert summary["loss_mean_model"] < 1e-18


def test_consensus_is_exact_after_log_n_steps_of_the_exponential_graph(tmp_path):
    summary = summary_of(
        tmp_path, "problem=consensus", "algorithm=sgp", "nodes=8", "steps=3", "evaluation.every_steps=1"
    )
    losses = [
        json.loads(line)["loss_workers_mean"] for line in (tmp_path / "evaluations.jsonl").read_text().splitlines()
    ]
    assert losses[0] > losses[1] > losses[2] > 0.1
    assert summary["evaluated_model"] == "workers"
    assert summary["loss_workers_mean"] < 1e-30


def test_the_distance_of_consensus_is_that_of_the_workers(tmp_path):
    summary = summary_of(tmp_path, "problem=consensus", "algorithm=dpsgd", "nodes=8", "steps=3")
    assert summary["distance_to_optimum"] == pytest.approx((2 * summary["loss_workers_mean"]) ** 0.5)
    assert len((tmp_path / "evaluations.jsonl").read_text().splitlines()) == 4


@pytest.mark.multiproc
@pytest.mark.parametrize(
    "line", ["problem=quadratic problem.noise=1 algorithm=allreduce", "problem=consensus algorithm=sgp"]
)
def test_real_processes_compute_the_same_bits(line):
    words = *line.split(), "nodes=2", "steps=6", "device=cpu"
    assert torch.equal(run(*words), simulated_run(*words))


@pytest.mark.parametrize(
    ("line", "key"),
    [
        ("problem=quadratic dataset=synthetic", "dataset"),
        ("problem=quadratic problem.mu=2", "problem.mu"),
        ("problem=quadratic problem.heterogeneity=-1", "problem.heterogeneity"),
        ("problem=quadratic problem.dimension=100000", "problem.dimension"),
        ("problem=consensus algorithm=allreduce", "algorithm"),
    ],
)
def test_wrong_settings_are_refused(line, key):
    with refused(key):
        configure("launcher=simulated", *line.split())


@pytest.mark.parametrize("dtype", [torch.float32, torch.float64])
@pytest.mark.parametrize("length", [1, 10, 37, SHORT])
def test_distances_that_are_measured_together_have_the_bits_of_real_processes(dtype, length):
    xs = [*torch.randn(5, length, dtype=dtype, generator=torch.Generator().manual_seed(length))]
    mean = mean_in_order(xs)
    alone = [distance_between(x, mean) for x in xs]
    assert means_and_distances([xs])[1].tolist() == [alone]
