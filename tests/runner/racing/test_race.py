"""The rounds of a race, on a track whose losses follow a known law."""

import math
from functools import cache

import pytest
from hypothesis import given
from hypothesis import strategies as st
from refusals import refused

from distsgd.core import choosing
from distsgd.runner.planning.surviving import Hazard, Outlook
from distsgd.runner.racing import ladder
from distsgd.runner.racing.answer import Answer
from distsgd.runner.racing.candidates import ALONE, PERIOD
from distsgd.runner.racing.guess import Guess
from distsgd.runner.racing.ladder import Point
from distsgd.runner.racing.race import Limits, Race
from distsgd.runner.racing.task import make_task
from distsgd.runner.racing.track import Heat, Track

BEST_LR = 0.048


@cache
def task():
    cost = "cost.message_bytes=120000000 cost.seconds_per_gradient=0.1 cluster.inter.bandwidth=1.25e8"
    return make_task(f"dataset=digits nodes=4 optimizer=adamw_matrices dry_run=true {cost}".split())


class Formula(Track):
    """A step takes a second, and learns `worth` times as much as a step of one machine."""

    def __init__(self, worth, runs=math.inf):
        super().__init__(task(), 0)
        self.worth, self.runs = worth, runs

    def pace(self, candidate):
        return Point(1, 0.1, 0 if candidate.method == ALONE else 1e9 / (candidate.get(PERIOD) or 1), math.nan)

    def run(self, heats, share=1.0):
        for heat in heats:
            if len(self.results) < self.runs:
                each, steps, seed = heat
                worth = 1 if each.method == ALONE else self.worth(each, seed)
                loss = 20 - math.log(steps * worth) + abs(math.log(each.lr / BEST_LR)) if worth else math.inf
                self.results[heat] = Point(steps, steps, steps * self.pace(each).bytes_sent, loss)


def answer(worth, runs=math.inf, methods=(), **limits):
    law = worth if callable(worth) else lambda each, seed: worth.get(each.method, 0.8)
    race = Race(Formula(law, runs), 256, Limits(**limits), methods)
    return Answer(race, race.run())


@pytest.mark.slow
@given(st.sampled_from(["diloco", "sgp", "adpsgd", "noloco", "error_reset"]), st.floats(1.2, 4))
def test_the_fastest_method_wins_with_its_true_speedup(method, worth):
    found = answer({method: worth})
    assert (found.winner.method, found.race.alone.lr) == (method, BEST_LR)
    assert found.ratios(found.winner, found.race.alone) == pytest.approx([worth] * len(Race.seeds))
    assert found.ratios(found.winner, found.race.allreduce) == pytest.approx([worth / 0.8] * len(Race.seeds))


def test_an_interval_between_those_of_the_starters_is_found():
    found = answer(lambda each, seed: 3 - abs(math.log2(each.get(PERIOD) / 16)) if each.method == "diloco" else 1)
    assert found.winner.title == "diloco (every 16 steps, int4)"


@pytest.mark.slow_after_first
@pytest.mark.parametrize("worth", [0, 0.1, 0.8, 1.05])
def test_one_machine_wins_if_several_do_not_pay(worth):
    found = answer(lambda each, seed: worth)
    assert found.sentence().startswith("Use one machine")
    assert ALONE in [row[0].value for row in found.table().rows]
    assert ALONE in [line.get_label() for line in found.figure().axes[0].lines]


def test_nobody_wins_if_even_one_machine_misses_the_target():
    race = answer(lambda each, seed: 0).race
    assert Answer(race, {race.alone: [None], race.allreduce: [None]}).sentence().startswith("There is no winner")


@pytest.mark.parametrize("last", [0.0581, 0.0583])
def test_a_leader_reaches_the_target_even_if_the_loss_has_a_floor(last):
    """These losses are from a race on digits. With seed 2, AllReduce never got below 0.09."""
    alone = {32: 0.4, 64: 0.1745, 128: 0.122, 256: 0.0757, 512: 0.0582, 1024: last}

    class Digits(Formula):
        def run(self, heats, share=1.0):
            for each, steps, seed in heats:
                worth, floor = (1, 0) if each.method == ALONE else (2, 0.09 * (seed == 2))
                loss = max(floor, alone.get(min(1024, worth * steps), 1)) + abs(math.log2(each.lr / BEST_LR))
                self.results[Heat(each, steps, seed)] = Point(steps, steps, 0, loss)

    race = Race(Digits(None), 256, Limits(), ["allreduce"])
    found = Answer(race, race.run())
    assert found.winner == race.allreduce
    assert found.ratios(race.allreduce, race.alone) == pytest.approx([2] * len(Race.seeds))


def test_a_leader_whose_raised_learning_rate_fails_with_another_seed_gets_a_lower_one():
    found = answer(lambda each, seed: 2 if each.lr <= BEST_LR else 0.1 if seed == 2 else 6, methods=["allreduce"])
    assert (found.winner, found.winner.lr) == (found.race.allreduce, BEST_LR)
    assert found.ratios(found.winner, found.race.alone) == pytest.approx([2] * len(Race.seeds))


def test_luck_with_the_first_seed_does_not_win():
    found = answer(lambda each, seed: {"sgp": 4 if seed == 0 else 1.2, "diloco": 2}.get(each.method, 1))
    assert found.winner.method == "diloco"


@pytest.mark.parametrize(("second", "is_close"), [(2.9, True), (2, False)])
def test_a_close_second_is_named(second, is_close):
    note = answer({"diloco": 3, "sgp": second}).table().notes[0]
    assert "sgp" in note
    assert ("either will do" in note) == is_close


def test_a_limit_on_bytes_lengthens_the_interval():
    found = answer({"sgp": 4, "diloco": 2}, steps=6400, bytes_sent=101e9)
    assert (found.winner.method, found.winner.get(PERIOD)) == ("diloco", 64)


def test_only_the_chosen_methods_race_beside_the_baselines():
    found = answer({"sgp": 4, "choco": 2}, methods=["choco", "diloco"])
    assert {heat.candidate.method for heat in found.race.track.results} == {"choco", "diloco", "allreduce", ALONE}
    assert found.winner.method == "choco"


def test_a_target_is_used_or_refused():
    found = answer({"sgp": 2}, target=20 - math.log(100))
    assert found.means[found.winner].steps == pytest.approx(50)
    with refused("--target", mentions="--minutes"):
        answer({}, target=1)


def test_without_time_the_answer_is_provisional():
    whole = answer({"sgp": 3})
    assert "Provisional" not in whole.sentence()
    runs = len(whole.race.track.results)
    assert "over 2 seeds" in answer({"sgp": 3}, runs - 1).sentence()
    for fewer in (runs - 1, runs // 2):
        found = answer({"sgp": 3}, fewer)
        assert found.sentence().startswith("Provisional")
        assert found.winner.method == "sgp"
        assert found.ratios(found.winner, found.race.alone)[0] == pytest.approx(3)
        assert found.table().rows


def test_a_race_that_is_stopped_after_every_run_answers_each_time_and_makes_the_same_runs():
    whole = answer({"diloco": 3, "sgp": 2}).race
    track, stages = Formula(whole.track.worth, 0), []
    for track.runs in range(len(whole.track.results) + 1):
        race = Race(track, 256, Limits())
        final = race.run()
        assert bool(final) == any(heat.candidate.method != ALONE for heat in track.results)
        assert not final or Answer(race, final).sentence()
        stages.append(race.stage)
    assert race.is_finished
    assert track.results == whole.track.results
    assert stages == sorted(stages, key=lambda stage: (stage.startswith("round"), stage))


def guess(runs=0, methods=(), gpu_bytes=None, **limits):
    track = Formula(lambda each, seed: 2, runs)
    track.gpu_bytes = gpu_bytes
    found = Guess(Race(track, 256, Limits(**{"steps": 20_000} | limits), methods))
    found.race.run()
    return found


def test_the_choice_of_auto_holds_until_the_race_has_tried_its_kind():
    first = guess()
    choice = choosing.ranked(first.facts)[0].choice
    assert (first.facts.total_steps, {*first.winner.words}) == (20_000, {*choice.words})
    assert first.sentence().startswith(f"Provisional: Use {choice.title}.")
    assert first.table().rows[0][0].value == choice.title
    runs = [heat.candidate.kind for heat in guess(math.inf).track.results].index(first.winner.kind)
    assert [guess(each).is_outdated for each in (0, runs, runs + 1)] == [False, False, True]


def test_the_choice_of_auto_keeps_to_the_users_limits():
    assert guess(methods=["allreduce"]).winner.algorithm == "allreduce"
    assert "--methods" in guess(methods=["choco"]).table().notes[-1]
    assert guess(bytes_sent=1).winner.method == ALONE
    tight = guess(gpu_bytes=4.25 * 120e6)
    assert tight.track.footprint(tight.winner).fits(4.25 * 120e6)
    diloco = guess(methods=["diloco"], steps=1000)
    assert diloco.pace[1:3] == pytest.approx(Track(task(), 0).pace(diloco.winner)[1:3], rel=0.05)


def test_accumulation_races_and_can_win():
    found = answer(lambda each, seed: 4 - abs(math.log2(each.parts / 2)) / 2 if each.parts > 1 else 1)
    assert found.winner.title == "allreduce (accumulating 2 steps)"
    assert max(heat.candidate.parts for heat in found.race.track.results) <= task().most_parts


@given(st.floats(9, 4000), st.integers(3, 12))
def test_the_ladder_encloses_the_target_from_any_start(needed, power):
    points, target = [], -math.log(needed)
    while steps := ladder.next_length(points, target, 2**power, 4096):
        points.append(Point(steps, 3 * steps, 0, -math.log(steps)))
    assert ladder.reaching(points, target).seconds == pytest.approx(3 * needed)
    assert ladder.reaching(points, -10) is None


def test_plain_allreduce_wins_a_tie():
    assert answer({"allreduce": 3, "sgp": 3.1}).winner.title == "allreduce"


def test_a_race_says_if_it_was_too_short_for_the_intervals_that_are_needed():
    assert "--minutes" in answer({}, steps=6400, bytes_sent=1e9).sentence()
    assert "--minutes" not in answer({}).sentence()


def test_the_first_sentence_names_the_methods_that_had_no_time():
    runs = [heat.candidate.method for heat in answer({"diloco": 3}).race.track.results].index("diloco")
    assert "sgp" in answer({"diloco": 3}, runs + 1).sentence().partition("Use")[0]


def test_many_hours_on_little_data_get_a_warning():
    notes = [" ".join(answer({"sgp": 3}, seconds=seconds).table().notes) for seconds in (100, 30000)]
    assert ["overfit" in each for each in notes] == [False, True]


def test_the_table_names_each_strategy_only_with_failures():
    found = answer({"diloco": 3})
    calm, track = found.table(), found.race.track
    track.hazard, track.outlook = Hazard(1, 60), lambda candidate: Outlook(0.75, 100)
    more = [[cell.value for cell in row[len(calm.columns) :]] for row in found.table().rows]
    assert more == [[0.25, "checkpoint_every=100"]] * len(calm.rows)


def test_failures_change_no_candidate():
    law, tracks = (lambda each, seed: 2 if each.method == "diloco" else 1), []
    for each in (None, Hazard(1, 60)):
        tracks.append(track := Formula(law))
        track.hazard = each
        Race(track, 256, Limits()).run()
    assert tracks[0].results == tracks[1].results


def answer_within(sizes, worth):
    track = Formula(lambda each, seed: worth.get(each.method, 0.8))
    track.gpu_bytes = sizes * 120e6
    race = Race(track, 256, Limits(), ["noloco", "diloco"])
    return Answer(race, race.run())


@pytest.mark.slow
def test_a_method_that_does_not_fit_is_named_but_not_raced():
    found = answer_within(5, {"noloco": 4, "diloco": 2})
    assert found.sentence().startswith(f"Use {found.winner.title} with offload=true:")
    assert found.winner.method == "diloco"
    table = found.table()
    marks = {row[0].value.partition(" (")[0]: row[-1].value for row in table.rows}
    assert marks == {"diloco": "with offload", "allreduce": "yes", ALONE: "yes"}
    assert any("--gpu-memory: noloco" in note for note in table.notes)


def test_if_nothing_fits_the_answer_says_so_first():
    found = answer_within(3, {"noloco": 4})
    assert found.sentence().startswith("No method fits into 360 MB")
    assert found.winner.method == "noloco"
    assert {row[-1].value for row in found.table().rows} == {"NO"}
