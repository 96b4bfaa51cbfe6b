"""Claims on the papers' own systems: paired tests, verdicts for each statement, and the kept maps."""

import csv
import io
import runpy
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from typer.testing import CliRunner

from distsgd.runner.claims import diloco, hier_avg, sgp
from distsgd.runner.claims.answers import Answer, Effect, either, half_width
from distsgd.runner.claims.checks import CHECKS
from distsgd.runner.claims.evidence import Evidence, Values
from distsgd.runner.claims.outcomes import outcome_of
from distsgd.runner.claims.paired import FEWEST, FIRST_SEED, SMALLEST_GAIN, higher, no_worse, seeds_for
from distsgd.runner.claims.published import beside_measured
from distsgd.runner.claims.systems import PAPER, SGP, TODAY
from distsgd.runner.commands.report import TITLES
from distsgd.runner.experiments import app
from distsgd.runner.report import maps
from distsgd.runner.report.published import rows
from distsgd.runner.request import catalogue
from distsgd.runner.studies.presentation import figures_of
from distsgd.runner.studies.study_runs import cells_of, found

ROOT = Path(__file__).parents[3]
SHOWCASE = ROOT / "results/showcase"
NOISY = [0.80, 0.86, 0.83, 0.77, 0.82]


def values(numbers):
    return Values(dict(enumerate(numbers)))


def gains(*points):
    better = [top1 + point / 100 for top1, point in zip(NOISY, points, strict=True)]
    return higher({"a": values(better), "b": values(NOISY)}, "")


def test_pairing_finds_a_gain_that_is_smaller_than_the_spread_of_seeds():
    answer = gains(0.2, 0.3, 0.1, 0.2, 0.2)
    [effect] = answer.effects
    assert answer.verdict == "holds"
    assert (effect.low, effect.high) == pytest.approx((0.112, 0.288), abs=1e-3)  # 0.2 ± 2.776 x 0.0707 / sqrt(5)


def test_no_gain_is_a_result_only_if_the_interval_is_narrow():
    assert gains(0.1, -0.1, 0.0, 0.1, -0.1).verdict == "does not hold"
    wide = gains(1, -1, 0, 1, -1)
    assert wide.verdict == "undecided"
    assert wide.why == "any gain is below 1.24 points; if the mean stays, about 99 seeds would decide it"


def test_a_loss_at_the_limit_stays_undecided_and_is_bounded():
    def rises(*percent):
        return no_worse({"a": values([2 + each / 50 for each in percent]), "b": values([2.0] * 3)}, 0.01)

    assert [rises(*each).verdict for each in ((0.1, 0.2, 0.3), (2.1, 2.2, 2.3))] == ["holds", "does not hold"]
    assert rises(0.9, 1.0, 1.1).why.startswith("any rise is below 1.3 %, but our limit is 1 %; if the mean stays, only")


@given(st.floats(0.001, 0.02))
def test_the_chosen_seeds_are_the_fewest_that_give_a_narrow_interval(spread):
    n = seeds_for([-spread, 0.0, spread], SMALLEST_GAIN)
    assert 2 * half_width(spread, n) <= SMALLEST_GAIN
    assert n == FEWEST or 2 * half_width(spread, n - 1) > SMALLEST_GAIN


def pilot(differences):
    return [value for seed, value in differences.of.items() if seed < FIRST_SEED]


@pytest.mark.slow
def test_the_seeds_that_count_are_as_many_as_the_pilot_asks_for():
    evidence = Evidence.of("hier_avg/virtual", [SHOWCASE])
    for sides, seeds in zip([hier_avg.BY_K2, *hier_avg.BY_K1_AND_S], (21, 4, 5), strict=True):
        first, second = (evidence.height(**hier_avg.TRAINED, **side) for side in sides.values())
        assert seeds_for(pilot(first - second), SMALLEST_GAIN) == seeds
    evidence |= Evidence.of("hier_avg/trial_virtual", [SHOWCASE])
    answers = hier_avg.k2(evidence, {}) + hier_avg.k1_and_s(evidence, {})[:4]
    assert [answer.n for answer in answers if answer.beside] == [21, 4, 5]
    assert [answer.n for answer in answers if not answer.beside] == [20, 20, 20]
    evidence = Evidence.of("diloco/virtual", [SHOWCASE])
    ratio = diloco.loss(evidence, algorithm__then__period=10) / diloco.synchronous_loss(evidence)
    asked = seeds_for([each - 1 for each in pilot(ratio)], diloco.TOLERANCE)
    assert next(diloco.synchronous(evidence)).n == asked


def answer(verdict, part, case, low=0.0, high=0.0, **more):
    return Answer(verdict, "", 3, part, case, effects=(Effect("{} times", low, high, 1),), **more)


def test_each_statement_has_its_own_verdict_and_range():
    speed = [answer("holds", "speed", "slow", 4, 4.4), answer("does not hold", "speed", "fast", 1.8, 1.8)]
    accuracy = Answer("holds", "", 8, "accuracy", effects=(Effect("{} points", -0.001, 0.3),))
    ignored = answer("does not hold", "accuracy", "other", beside=True)
    outcome = outcome_of([*speed, accuracy, ignored], unknown="a stopwatch")
    assert (outcome.verdict, outcome.holding) == ("undecided", "1 of 2")
    assert outcome.numbers == "statements: 1 holding, 1 undecided"
    assert outcome.reason.endswith("a stopwatch would decide it")
    assert [(each.part, each.verdict, each.numbers, each.n) for each in outcome.statements] == [
        ("speed", "undecided", "1.8 to 4.4 times", 3),
        ("accuracy", "holds", "0.00 to 0.30 points", 8),
    ]
    assert outcome_of([*speed, accuracy], either).verdict == "holds"


def test_a_claim_fails_if_it_fails_at_every_corner_for_different_reasons():
    answers = [answer("holds" if part == case else "does not hold", part, case) for part in "ab" for case in "ab"]
    outcome = outcome_of(answers)
    assert [outcome.verdict, *(each.verdict for each in outcome.statements)] == ["does not hold", *2 * ["undecided"]]


@pytest.mark.slow
def test_sgps_times_on_its_own_system_follow_from_the_sources():
    evidence, model = Evidence.of("sgp/virtual", [SHOWCASE]), 102228128
    message_s = model / (0.956 * 1.25e9)
    for case in SGP[PAPER].cases.values():
        gradient_s, adding_s = case["cost__seconds_per_gradient"], model / case["cluster__add_bandwidth"]
        allreduce, gossip = (sgp.timing(evidence, name, 32, **case).mean for name in ("allreduce", "sgp"))
        gradient_s += model / 1.25e9  # one copy through the host
        assert allreduce == pytest.approx(gradient_s + 5 * (message_s + adding_s), abs=0.005)  # NVLink adds 3 ms
        assert gossip == pytest.approx(gradient_s + message_s, abs=0.005)


def test_each_network_is_compared_with_its_own_times_and_the_manual_quotes_them():
    table = beside_measured("sgp", "virtual", [SHOWCASE])
    cells = [[cell.value for cell in row] for row in table.rows]
    times = [row for row in cells if row[0].startswith("iteration time") and "nodes" in row[0]]
    assert (len(times), sum("InfiniBand" in row[0] for row in times)) == (20, 8)
    for what, theirs, ours, *_ in times:  # nothing is calibrated for D-PSGD or InfiniBand
        tolerance = 0.2 if "InfiniBand" in what else 0.15 if "dpsgd" in what else 0.1
        assert float(ours[:-3]) == pytest.approx(float(theirs[:-3]), rel=tolerance)
    assert sum("calibrated" in row[3] for row in times) == 2
    manual = (ROOT / "docs/papers.md").read_text()
    assert all(f"{theirs[:-3]}, {ours[:-3]}" in manual for _, theirs, ours, *_ in times)
    assert "not run" not in {row[2] for row in cells}


@pytest.mark.slow
def test_the_kept_page_has_todays_times_of_sgp(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "scripts")
    import paper_times

    page = (ROOT / "results/simulator/paper_times.md").read_text().splitlines()
    assert {*map(str, paper_times.of_sgp())} <= {*page}


@pytest.mark.slow
def test_a_published_point_appears_only_in_the_panel_of_its_own_system():
    study = catalogue.load("sgp/scaling")
    runs, _ = found(cells_of(study, "virtual"), "sgp/virtual", [SHOWCASE])
    [_, (_, figure)], _ = figures_of(study, "virtual", runs)
    sources = {
        axis.get_title(loc): {
            line.get_label().rpartition("(")[2] for line in axis.lines if "published" in line.get_label()
        }
        for axis in figure.axes
        for loc in ("left", "center")
        if axis.get_title(loc)
    }
    assert sources == {
        "cost=resnet50_v100": {"SlowMo 2019)"},
        "cost=resnet50_v100_fp32": set(),
        "cost=resnet50_v100_2018": {"Assran et al. 2018)"},
    }


def test_gossip_on_32_nodes_has_the_papers_own_schedule():
    cells = cells_of(catalogue.load("sgp/scaling"), "paper")
    schedules = {(cell.choices["algorithm"], cell.nodes): cell.schedule["milestones"] for cell in cells}
    assert {key for key, epochs in schedules.items() if epochs == [40, 70]} == {("sgp", 32), ("dpsgd", 32)}
    assert [*schedules.values()].count([30, 60, 80]) == 10


def test_every_paper_names_the_sources_of_its_system():
    assert {row["paper"] for row in rows("systems") if row["system"] == PAPER} == {*TITLES}
    assert all(row["source"] for row in rows("systems"))


def claims(*words):
    return CliRunner().invoke(app, ["claims", "sgp-speed", *words, "--results-dir", str(SHOWCASE)]).stdout


def test_a_short_answer_has_both_verdicts():
    short = claims()
    assert len(short.splitlines()) <= 8
    assert short.rpartition("\n\n")[0] in (ROOT / "docs/papers.md").read_text()
    [row] = csv.DictReader(io.StringIO(claims("--brief", "--format", "csv")))
    assert [*row] == ["id", "claim", "verdict", "n", "resnet50_v100", "resnet50_v100_fp32", "holding", "today"]


@pytest.mark.parametrize("claim", [name for name, check in CHECKS.items() if check.systems])
def test_every_claim_about_time_has_a_map_with_both_systems(claim):
    region, systems = maps.load(SHOWCASE, claim), CHECKS[claim].systems
    assert len(region.panels) == len(systems[PAPER].software) + len(systems[TODAY].software)
    for panel in region.panels:
        assert [len(row) for row in panel.cells] == [len(region.columns)] * len(panel.rows)
        if not region.by_nodes:
            for (low, high), grid in zip(panel.mark, (region.columns, panel.rows), strict=True):
                assert grid[0] <= round(low, 3) <= round(high, 3) <= grid[-1]


def test_a_map_agrees_with_the_runs_and_with_the_simulator():
    script, check = runpy.run_path(str(ROOT / "scripts/map_claims.py")), CHECKS["sgp-speed"]
    evidence, [case] = script["evidence_for"]("sgp-speed"), SGP[TODAY].cases.values()
    runs = script["runs_behind"](check, evidence, case)
    kept = script["cell"](check, sgp.speed(evidence, cases={"": case}))
    assert script["cell_on"](check, runs, case, 10, 12.96) == kept
    region = maps.load(SHOWCASE, "sgp-speed")
    today = region.panels[-1]
    assert [*script["cell_on"](check, runs, case, region.columns[1], today.rows[2])] == today.cells[2][1]
