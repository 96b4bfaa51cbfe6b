"""What a search asks of its runs, and which settings it refuses."""

import pytest
from harness import configure, planned_runs
from refusals import refused

from distsgd.runner.commands.tuning import tune
from distsgd.runner.request.request import Request
from distsgd.runner.runs.stopping import Progress
from distsgd.runner.settings.config import select
from distsgd.runner.settings.identity import identity, settings, variant
from distsgd.runner.simulator.run import stacks_of
from distsgd.runner.studies.of_sweep import study_of
from distsgd.runner.tuning.search import searches_of


@pytest.fixture
def searches(tmp_path):
    def plan(line):
        words = f"-m launcher=simulated gpus_per_node=1 dry_run=true results_dir={tmp_path} {line}".split()
        return searches_of(planned_runs(words))

    return plan


def test_runs_that_differ_only_in_their_seeds_share_a_search(searches):
    line = "algorithm=dpsgd,sgp nodes=2,4 seed=0,1,2 lr=tune"
    assert [len(each.cells) for each in searches(line)] == [3] * 4
    assert [each.seeds for each in searches(f"{line} tuning.seeds=same")] == [[0], [1], [2]] * 4


def test_trials_have_their_own_seed_and_data_but_the_same_batch(searches):
    [search] = searches("nodes=8 seed=0,1 lr=tune")
    trials = [configure(*line.words) for line in search.trials()]
    assert [each.optimizer["lr"] for each in trials] == [0.025, 0.05, 0.1]
    for trial in trials:
        assert (trial.seed, trial.evaluation.validation, trial.evaluation.stop_diverged) == (1000, 0.1, True)
        assert trial.batch_size == search.config.batch_size


def test_a_wider_or_finer_search_finds_the_same_trials(searches):
    def trials(line):
        [search] = searches(f"lr=tune {line}")
        return [identity(configure(*each.words)) for each in search.trials()]

    assert trials("") == trials("tuning.most_rates=20 tuning.refine=2 tuning.by=train_loss tuning.wait=false seed=4")


@pytest.mark.parametrize(("line", "rates"), [("optimizer=adamw lr=tune", 0.001), ("reference_lr=tune", 0.1)])
def test_a_search_begins_around_the_default(searches, line, rates):
    [search] = searches(line)
    assert search.points[0] < (rates,) < search.points[2]


def test_the_settings_of_a_final_run_leave_out_its_rate():
    one, other = (configure(f"optimizer.lr={lr}", "tuning.key=optimizer.lr") for lr in (0.1, 0.2))
    assert settings(one) == settings(other) == "optimizer.lr=tune"
    assert len({identity(one), identity(other), identity(configure("optimizer.lr=0.1"))}) == 3


def test_a_wider_search_that_finds_the_same_rate_has_the_same_final_run():
    final = "optimizer.lr=0.1", "tuning.key=optimizer.lr"
    assert identity(configure(*final)) == identity(configure(*final, "tuning.most_rates=20", "tuning.start=0.3"))


def test_trials_that_are_judged_by_their_score_run_to_the_end(searches):
    [search] = searches("lr=tune evaluation.stop_at=0.8")
    assert [configure(*line.words).evaluation.stop_at for line in search.trials()] == [None] * 3


def test_only_a_trial_ends_when_its_loss_blows_up():
    def ends(*words):
        config, progress = configure("problem=quadratic", "tuning.key=optimizer.lr", *words), Progress()
        return [progress.has_blown_up(config, {"loss_mean_model": loss}) for loss in (2.0, 50.0, 1e30)]

    assert ends("tuning.trial=true") == [False, False, True]
    assert ends() == [False] * 3


def test_each_launcher_has_its_own_tables(searches):
    cells = searches("lr=tune")[0].cells
    lines = "launcher=local seed=0", "launcher=local seed=0,1 tuning.refine=1", "launcher=simulated seed=0"
    local, with_more_seeds, simulated = (study_of(Request.of(line.split()), cells).name for line in lines)
    assert local == with_more_seeds != simulated


def test_settings_of_a_search_change_no_other_run():
    assert identity(configure("tuning.refine=2")) == identity(configure())


@pytest.mark.parametrize(
    ("line", "key"),
    [
        ("lr=tune tuning.by=steps", "tuning.by"),
        ("lr=tune tuning.by=time tuning.target=80", "tuning.target"),
        ("lr=tune tuning.target=0.8", "tuning.target"),
        ("lr=tune tuning.seeds=[1,1]", "tuning.seeds"),
        ("lr=tune tuning.factor=1", "tuning.factor"),
        ("lr=tune tuning.refine=12", "tuning.refine"),
        ("lr=tune tuning.validation=0", "tuning.validation"),
        ("lr=tune tuning.by=train_loss evaluation.train_samples=0", "tuning.by"),
        ("lr=tune evaluation.validation=0.2", "evaluation.validation"),
        ("lr=0.1 reference_lr=tune", "optimizer.reference_lr"),
        ("algorithm=sasgd algorithm.global_rate=tune", "algorithm.global_rate"),
        ("algorithm=fedavg algorithm.weighted=tune", "algorithm.weighted"),
        ("algorithm=fedavg algorithm.period=tune:0.5", "algorithm.period"),
        ("algorithm=choco algorithm.consensus=tune:0.5:2", "algorithm.consensus"),
        ("algorithm=choco algorithm.consensus=tune:nan", "algorithm.consensus"),
        ("algorithm=fedprox algorithm.mu=tune evaluation.validation=0.2", "evaluation.validation"),
        ("lr=tune:0.1", "optimizer.lr"),
        ("tuning.key=nodes", "tuning.key"),
        ("lr=tune problem=consensus algorithm=sgp", "optimizer.lr"),
    ],
)
def test_wrong_settings_are_refused(searches, line, key):
    with refused(key):
        searches(line)


def test_a_seed_that_is_reported_cannot_tune(searches):
    with refused("tuning.seeds", [1]):
        tune(searches("lr=tune seed=0,1 tuning.seeds=[1]"), Request())


def test_other_commands_do_not_take_a_default_for_a_tuned_rate():
    with refused("optimizer.lr", "tune", mentions="run-experiment"):
        configure("optimizer.lr=tune")


@pytest.mark.parametrize(
    ("line", "values"),
    [
        ("algorithm=eager_diloco algorithm.outer_lr=tune", [0.2, 0.4, 0.8]),
        ("algorithm=diloco algorithm.outer_momentum=tune", [0.818, 0.9, 0.9474]),
        ("algorithm=post_local_sgd algorithm.then.period=tune", [4, 8, 16]),
        ("algorithm=sgp algorithm.overlap=tune", [0, 1]),
        ("algorithm=hier_avg algorithm.K1=tune:8 algorithm.S=2", [4, 8]),
        ("algorithm=choco algorithm.consensus=tune:1", [0.5, 1.0]),
        ("algorithm=choco compression.kept=tune", [0.05, 0.1, 0.2]),
        ("algorithm=fedprox algorithm.mu=tune:1:0:1e-5:0.1", [0.0, 1e-5, 0.1, 1.0]),
        ("optimizer.weight_decay=tune", [5e-5, 1e-4, 2e-4]),
    ],
)
def test_a_number_begins_around_its_default_with_what_the_method_allows(searches, line, values):
    [search] = searches(line)
    trials = [configure(*each.words) for each in search.trials()]
    assert [repr(select(trial, *search.keys)) for trial in trials] == [*map(repr, values)]
    assert {(trial.seed, trial.evaluation.validation) for trial in trials} == {(1000, 0.1)}


def test_the_rates_of_one_value_share_a_stack(searches, tmp_path):
    [search] = searches("algorithm=fedprox algorithm.mu=tune lr=tune")
    trials = [configure(*each.words, results_dir=tmp_path) for each in search.trials()]
    stacks = [[trials[index].algorithm["mu"] for index in stack] for stack in stacks_of(trials, at_once=1)]
    assert stacks == [[0.005] * 3, [0.01] * 3, [0.02] * 3]


def test_a_final_run_has_one_name_whether_or_not_the_default_has_won():
    words = "algorithm=diloco", "algorithm.outer_eps=0.2", "tuning.key=algorithm.outer_lr+optimizer.eps"
    one = configure(*words, "optimizer.weight_decay=0.5")
    other = configure(*words, "optimizer.weight_decay=0.5", "algorithm.outer_lr=0.1", "optimizer.eps=0.1")
    assert (variant(one), settings(one)) == (variant(other), settings(other))
    assert identity(one) != identity(other)
