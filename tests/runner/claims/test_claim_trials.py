"""The long trials are fair, and the verdicts rest on them."""

import re
import runpy
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from distsgd.runner.claims import plateau
from distsgd.runner.claims.checks import CHECKS
from distsgd.runner.claims.evidence import Evidence, Values
from distsgd.runner.claims.paired import FIRST_SEED
from distsgd.runner.claims.register import evidence_of, judge
from distsgd.runner.claims.systems import PAPER
from distsgd.runner.report.curves import mean_height
from distsgd.runner.request import catalogue

ROOT = Path(__file__).parents[3]
SHOWCASE = ROOT / "results/showcase"
TRIALS = {"sasgd-better": "sasgd"}
OF_NORMALISED = {"sgp": ["sgp-accuracy", "sgp-small"], "hier_avg": ["hier-k2", "hier-k1-s", "hier-kavg"]}
PAPERS = ["gossip", *TRIALS.values(), *OF_NORMALISED]


@given(st.lists(st.floats(0, 1), min_size=5, max_size=5))
def test_a_quarter_is_the_mean_of_the_curve_between_its_ends(heights):
    def height(part):
        return Values(dict.fromkeys(range(3), mean_height([*enumerate(heights)][1:], part)))

    for number in (2, 3, 4):
        assert plateau.quarter(height, number).mean == pytest.approx(
            sum(heights[number - 1 : number + 1]) / 2, abs=1e-9
        )


@pytest.mark.parametrize("paper", PAPERS)
def test_a_trial_has_its_own_learning_rates(paper):
    rates = catalogue.tuned(paper)["trial_virtual"]
    for command in catalogue.load(f"{paper}/trial").commands("virtual"):
        [rate] = [rate for words, rate in rates.items() if {*words.split()} <= {*command.words}]
        assert command.words[-1] == f"optimizer.reference_lr={rate:g}"


@pytest.mark.slow
@pytest.mark.parametrize("paper", PAPERS)
def test_each_method_has_the_best_rate_of_the_same_grid(paper):
    script = runpy.run_path(str(ROOT / "scripts/choose_rates.py"))
    study, scores = catalogue.load(f"{paper}/trial_tuning"), {}
    evidence = Evidence.of(study.preset("virtual"), [SHOWCASE])
    rates = catalogue.tuned(paper)["trial_virtual"]
    for words in rates:
        wanted = dict(word.split("=") for word in words.split())
        for run, settings in evidence._settings:
            if all(str(settings.get(key)) == value for key, value in wanted.items()):
                assert settings["seed"] == 100
                rate = settings["optimizer.reference_lr"]
                scores.setdefault(words, {}).setdefault(rate, []).append(script["mean_top1"](run))
    assert len({frozenset(each) for each in scores.values()}) == 1
    assert {words: script["ranked"](each)[0] for words, each in scores.items()} == rates


@pytest.mark.slow
@pytest.mark.parametrize("claim", TRIALS)
def test_a_verdict_uses_every_run_of_its_trial(claim):
    preset = f"{TRIALS[claim]}/trial_virtual"
    evidence = evidence_of(CHECKS[claim], lambda each: Evidence.of(each, [SHOWCASE])).unused()
    CHECKS[claim].on_systems(evidence)
    trial = Evidence.of(preset, [SHOWCASE]).runs
    assert trial
    assert {run.identity for run in trial} <= {run.identity for run in evidence.used}
    assert all(FIRST_SEED <= run.values["seed"] < 100 for run in trial)


@pytest.mark.slow
@pytest.mark.parametrize(("paper", "seeds"), [("sgp", 16), ("hier_avg", 20)])
def test_only_the_trial_counts_and_the_mlp_is_shown_beside_it(paper, seeds):
    for claim in OF_NORMALISED[paper]:
        [judged] = judge([SHOWCASE], "virtual", claim)
        counted = [each for each in judged.answers if not each.beside and each.part != "speed"]
        assert {each.n for each in counted} == {seeds}
        assert {each.beside for each in judged.answers if "an MLP" in each.part} == {True}


@pytest.mark.slow
def test_the_manual_quotes_sgps_trial():
    page = (ROOT / "docs/papers.md").read_text()
    judged = [each for claim in OF_NORMALISED["sgp"] for each in judge([SHOWCASE], "virtual", claim)]
    statements = " ".join(statement.numbers for each in judged for statement in each.by_system[PAPER].statements)
    gaps = re.findall(r"top-1 is (.*?) points", statements)
    cells = re.findall(r"[\d.]+ ± [\d.]+", (SHOWCASE / "tables/sgp-trial.md").read_text())
    assert (len(gaps), len(cells)) == (3, 12)
    assert [each for each in gaps + cells if each not in page] == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("claim", "count"), [("jin-small", 3), ("sasgd-better", 4), ("hier-k2", 2), ("hier-k1-s", 4), ("hier-kavg", 1)]
)
def test_the_manual_quotes_the_gains(claim, count):
    [judged] = judge([SHOWCASE], "virtual", claim)
    statements = [each for each in judged.by_system[PAPER].statements if "32 nodes" not in each.part]
    gains = [gain for each in statements for gain in re.findall(r"top-1 is (.*) points", each.numbers)]
    assert len(gains) == count
    assert [gain for gain in gains if gain not in (ROOT / "docs/papers.md").read_text()] == []
