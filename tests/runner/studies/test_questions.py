"""The studies `questions/*` compare what they say, are tuned fairly, and give the verdicts that the manual shows."""

import runpy
from collections import defaultdict
from pathlib import Path
from statistics import mean
from typing import Any

import pytest
import torch
from harness import SMALL, configure, relative, simulated_run
from refusals import refused

from distsgd.runner.claims.evidence import Evidence, Values
from distsgd.runner.request import catalogue
from distsgd.runner.runs import configured
from distsgd.runner.runs.run import Run
from distsgd.runner.studies.study_runs import cells_of, found

ROOT = Path(__file__).parents[3]
KEPT = [ROOT / "results/showcase"]
TASK = (*SMALL, "nodes=2", "gpus_per_node=1", "steps=20", "optimizer=sgd", "optimizer.lr=0.05")
BLOCKS = (*TASK, "algorithm.after_steps=2", "algorithm.then.period=2")
DILOCO = ("algorithm=allreduce_then_diloco", *BLOCKS)
TOP_K = ("compression=top_k", "compression._target_=distsgd.algorithms.compression.sparsification.OuterTopK")


@pytest.fixture(scope="module")
def script() -> dict[str, Any]:
    return runpy.run_path(str(ROOT / "scripts/answer_questions.py"))


def test_the_manual_shows_the_verdicts_of_the_kept_runs(script: dict[str, Any]) -> None:
    assert script["table"](script["read_losses"](KEPT)) in (ROOT / "results/methods/questions.md").read_text()


@pytest.mark.parametrize(
    ("centre", "verdict"), [(2.5, "worse"), (2.4, "undecided"), (0, "undecided"), (-2.5, "better")]
)
def test_a_verdict_needs_an_interval_without_zero(script: dict[str, Any], centre: float, verdict: str) -> None:
    assert script["verdict"](Values({0: centre - 1, 1: centre, 2: centre + 1})) == verdict  # the interval is ± 2.48


def test_each_method_uses_its_best_setting_with_equal_tokens_and_new_seeds() -> None:
    def setting(run: Run) -> tuple[str, float]:
        return run.values["method"], run.values["lr"]

    def method(run: Run) -> str:
        config = configured.whole(run.folder / "config.yaml")
        then = {key: value for key, value in config.algorithm.get("then", {}).items() if not key.startswith("outer_")}
        return f"{then} {config.compression}"

    tried: dict[str, dict[tuple[str, float], list[float]]] = defaultdict(lambda: defaultdict(list))
    tuning = Evidence.of("questions/tuning_virtual", KEPT).runs
    for run in tuning:
        tried[method(run)][setting(run)].append(run.values["loss"])
    assert {sum(map(len, each.values())) for each in tried.values()} == {16, 17}
    best = {min((mean(of), key) for key, of in each.items() if len(of) == 2)[1] for each in tried.values()}

    studies = [catalogue.load(f"questions/{name}") for name in ("outer_step", "top_k", "one_peer")]
    runs, _ = found([cell for study in studies for cell in cells_of(study, "virtual")], "questions/virtual", KEPT)
    assert {*map(setting, runs)} == best
    assert {run.values["tokens"] for run in runs} == {204_800}
    assert {run.values["seed"] for run in runs}.isdisjoint(run.values["seed"] for run in tuning)


def test_snoo_without_its_outer_step_is_allreduce() -> None:
    snoo = (*DILOCO, "+algorithm.then.base._target_=distsgd.algorithms.allreduce.AllReduce")
    plain = simulated_run(*snoo, "algorithm.then.outer_lr=1", "algorithm.then.outer_momentum=0")
    assert relative(plain, simulated_run("algorithm=allreduce", *TASK)) < 1e-6


def test_one_peer_is_all_peers_if_there_are_two_workers() -> None:
    everyone = simulated_run(*DILOCO, "algorithm.then.nesterov=false", "algorithm.then.outer_momentum=0.5")
    assert relative(simulated_run("algorithm=allreduce_then_noloco", *BLOCKS), everyone) < 1e-6


def test_outer_top_k_changes_nothing_before_the_first_outer_step() -> None:
    dense, sparse = simulated_run(*DILOCO), simulated_run(*DILOCO, *TOP_K)
    assert torch.equal(sparse[:, :3], dense[:, :3])
    assert 0.09 < (sparse[0, 3] != sparse[0, 1]).float().mean() < 0.11


def test_outer_top_k_is_refused_without_outer_gradients() -> None:
    with refused("compression", "algorithms.compression.sparsification.OuterTopK", mentions="allreduce"):
        configure("algorithm=allreduce", *TOP_K)
