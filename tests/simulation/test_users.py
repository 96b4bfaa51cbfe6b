"""What users do with `distsgd join` breaks no rule, unless a fix is taken back."""

import pytest
from test_undone_fixes import undone
from users import ALL, SLOW_START_S, Act, Story, play
from users_script import Script

from distsgd.cli import decisions, screen
from distsgd.cli.command import Fingerprint
from distsgd.cli.launcher import Launcher
from distsgd.cli.results import Results
from distsgd.cli.seat import Seat
from distsgd.own_loop.elastic.notices import Notices
from distsgd.own_loop.elastic.quorum import Quorum
from distsgd.own_loop.joined import description
from distsgd.own_loop.joined.reporting import Reporter

pytestmark = pytest.mark.usefixtures("one_thread")
IN_THE_GATE = 14
IN_ALL = 160
QUICK = 2
START = Act(0, "start")
SAVED = Act(0, "wait_for_file", 0, "history-0.json")
FIXES = {  # the function, its text with and without the fix, a story, and the rule that it then breaks
    "a signal waits for room on the disk after the last step too": (
        (Notices, "_insist", "while not", "if not"),
        Story.of(139),
        "1: a script has given up steps",
    ),
    "a signal waits for the final model": (
        (Notices, "_hold", "in numbers", "in ()"),
        Story([START, Act(25, "fill_disk"), Act(0, "lose_place", 0, 45), Act(10, "terminate_script")], machines=1),
        "1: a script has given up steps",
    ),
    "a second signal does not kill": (
        (decisions, "while_running", "signal.SIGQUIT in now.signals", "len(now.signals) > 1"),
        Story([START, Act(7, "signal", 0, "SIGINT"), Act(0, "signal", 0, "SIGINT")], machines=1),
        "1: a script has given up steps",
    ),
    "a script that has left is no success": (
        (decisions, "early_end", "128 + now.signals[0]", "0"),
        Story([START, Act(7, "signal", 0, "SIGHUP")], machines=1),
        "2: join exits with 0 without a result",
    ),
    "the summary names a missing machine": (
        (screen, "summary", 'totals["has_lacked"]', "False"),
        Story([START, Act(7, "retire", 0)]),
        "2: a run does not say that it lacked a machine",
    ),
    "a changed learning rate is refused": (
        (description, "changes", "OF_OPTIMIZER.fullmatch(key)", "False"),
        Story([START, Act(7, "stop", 0), Act(9, "edit", ALL, {"lr": 0.2}), START], machines=1),
        "3: the script's learning rate is ignored",
    ),
    "a success outlives a refused start": (
        (Launcher, "run", "keep_success(", "record_in("),
        Story.of(1),
        "4: a result is overwritten with less",
    ),
    "a script counts as it was at its start": (
        (Fingerprint, "including", "self._scripts.get(path, _content(path))", "_content(path)"),
        Story.of(12),
        "4: a result is overwritten with less",
    ),
    "an earlier training's results are copied before a restart": (
        (Launcher, "_supervise", "self._copy_results()", "pass"),
        Story([START, SAVED, Act(12, "kill_script")], machines=1, script=Script(trainings=2, history="after")),
        "4: a result is overwritten without a copy",
    ),
    "results count from the last step": (
        (Reporter, "count_step", 'self.facts.get("total")', "None"),
        Story([START, SAVED, Act(0, "kill_script", 0)], script=Script(history="before")),
        "4: a result is overwritten without a copy",
    ),
    "results outside the working folder outlive a power cut": (
        (Results, "since", "*named, ", ""),
        Story([START, SAVED._replace(argument="out/*"), Act(0, "cut_power", 0)], script=Script(history="outside")),
        "4: a result is overwritten without a copy",
    ),
    "only progress resets the count of restarts": (
        (decisions.Restarts, "_has_progressed", "self._furthest", "(0, 0)"),
        Story([Act(0, "edit", 0, {"bug": 7}), START], machines=1),
        "4: the same crash is repeated",
    ),
    "a copied folder does not take a living machine's rank": (
        (Seat, "_take_back", 'not record.get("has_ended")', "False"),
        Story([START, Act(7, "copy_folder", 0)]),
        "5: a living machine has lost its rank",
    ),
    "a machine that downloads is waited for": (
        (Quorum, "holds", "self._is_one_starting()", "False"),
        Story([Act(0, "edit", 0, {"start_s": SLOW_START_S}), START]),
        "5: a machine that downloads is not waited for",
    ),
}


def seeds():
    for seed in range(IN_ALL):
        marks = [pytest.mark.slow, pytest.mark.gate] if seed < IN_THE_GATE else [pytest.mark.slow]
        yield pytest.param(seed, marks=[] if seed == QUICK else marks)


@pytest.mark.parametrize("seed", [*seeds()])
def test_no_rule_is_broken(seed):
    rule, log = play(Story.of(seed))
    assert rule is None, log


@pytest.mark.slow
def test_a_seed_replays_exactly():
    assert play(Story.of(0)) == play(Story.of(0))


@pytest.mark.slow
@pytest.mark.parametrize(("fix", "story", "rule"), FIXES.values(), ids=FIXES)
def test_a_story_fails_only_without_its_fix(fix, story, rule):
    broken, log = play(story)
    assert broken is None, log
    with undone(*fix):
        broken, log = play(story)
    assert str(broken).startswith(rule), log


@pytest.mark.slow
@pytest.mark.parametrize("history", [None, "before"])
def test_a_machine_that_is_killed_in_its_last_evaluation_is_restarted(history):
    acts = [START, Act(0, "wait_for_file", 0, ".distsgd/*/*/final/*/final.pt"), Act(1, "kill_script")]
    rule, log = play(Story(acts, machines=1, script=Script(history=history)))
    assert (rule, "starts again" in log, "are copied to" in log) == (None, True, bool(history)), log


@pytest.mark.slow
def test_a_restart_needs_room_for_the_copies():
    acts = [START, SAVED, Act(12, "fill_disk"), Act(0, "kill_script")]
    rule, log = play(Story(acts, machines=1, script=Script(trainings=2, history="after")))
    assert (rule, "starts again" in log, "cannot be copied" in log) == (None, False, True), log
