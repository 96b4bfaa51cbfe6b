"""The simulator computes what real processes compute, or refuses the run, whatever a user's Python does."""

import pickle
import sys
import textwrap
from contextlib import closing

import pytest
import torch
import users_python
from harness import configure
from rank_pool import run_processes
from refusals import refused
from test_stacked import close_to, make

from distsgd.runner.errors import RunFailedError
from distsgd.runner.problems.network import make_network
from distsgd.runner.problems.problem import Problem
from distsgd.runner.problems.randomness import seed_generators
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.files import read_rows
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.simulator.events.simulation import Simulation
from distsgd.runner.simulator.stacked import stack, training
from distsgd.runner.training.outside_state import OutsideState
from distsgd.runner.training.train import train

BASE = "device=cpu nodes=3 gpus_per_node=1 batch_size=8 steps=9 evaluation.every_steps=3 problem.dtype=float64"
GOSSIP = f"{BASE} algorithm=dpsgd topology=ring evaluation.train_samples=0"
SIMULATED = "launcher=simulated"
SMALL = f"{BASE} {SIMULATED} model.hidden=[4]"


def net(how):
    return f"model=users_python:Net +model.how={how}"


def remembering(place):
    return f"algorithm=users_python:Remembering algorithm.place={place}"


CORRECTED = {  # the corrections of a simulation
    net("tensor_hook"): ["copied_model"],
    net("probe"): ["mean_statistics", "eval_mode"],
    net("python_draws"): ["copied_model", "shared_generators"],
    net("accumulation_hook"): ["accumulation_hooks", "copied_model"],
    net("module_hook"): ["copied_model"],
    net("closure"): ["copied_model"],
    net("pruned"): [],
    net("late_dropout"): [],
    net("late_python_draws"): [],
    net("noisy_backward"): ["copied_model"],
    net("batch_statistics"): ["scored_batches"],
    net("centred_batch"): ["scored_batches"],
    net("parametrized"): ["mean_statistics"],
    net("cached"): [],
    net("in_double"): [],
    net("resting_layer"): [],
    net("loaded"): ["mean_statistics"],
    net("new_head"): ["mean_statistics", "eval_mode"],
    net("global_layers"): [],
    "model=users_python:OwnTrain": ["mean_statistics", "eval_mode"],
    "dataset=users_python:Noisy": ["shared_generators"],
}


def train_process(config, folder):
    users_python.forget()
    sys.modules.pop("users_helper", None)
    seed_generators(config.seed, "global generators", torch.distributed.get_rank())  # as the launcher does
    train(config, folder, torch.device("cpu"))


def losses(evaluations):
    return [{key: row[key] for key in ("loss_mean_model", "consensus_distance")} for row in evaluations]


@pytest.mark.multiproc
@pytest.mark.slow_after_first
@pytest.mark.parametrize("words", CORRECTED)
def test_both_engines_give_the_results_of_real_processes_on_any_threads(words, tmp_path):
    assert_as_on_real_processes(f"{GOSSIP} {words}", tmp_path)


OUTSIDE = [  # these keep state outside `s`
    *(remembering(place) for place in ("global", "class", "cache", "default", "helper", "draws")),
    "algorithm=dpsgd topology=ring optimizer=users_python:CountingInClass optimizer.lr=0.1",
    "algorithm=dpsgd topology=ring schedule=users_python:counting_schedule",
    "algorithm=allreduce compression=users_python:Smoothing",
]


@pytest.mark.multiproc
@pytest.mark.slow_after_first
@pytest.mark.parametrize("words", OUTSIDE)
def test_each_worker_has_its_own_globals(words, tmp_path):
    assert_as_on_real_processes(f"{BASE} model.hidden=[4] {words}", tmp_path)


@pytest.mark.parametrize("is_batched", ["auto", "false"])
def test_a_global_that_the_method_shares_with_the_loss_fails_the_simulation(is_batched, tmp_path):
    users_python.forget()
    with pytest.raises(RunFailedError, match=r"GLOBAL\['heat'\].*launcher=local"):
        make(tmp_path, [f"{SMALL} algorithm=users_python:Heating problem.loss=users_python:heated"], is_batched)


def on_real_processes(line, folder):
    real = RunFolder(folder)
    real.log_folder.mkdir(parents=True, exist_ok=True)
    run_processes(train_process, 3, configure(*line.split(), "launcher=local"), real.path)
    return losses(read_rows(real.evaluations_file))


def assert_as_on_real_processes(line, tmp_path):
    expected = [*map(close_to, on_real_processes(line, tmp_path / "real"))]
    for threads, is_batched in [(1, "auto"), (4, "auto"), (4, "false")]:
        folder = tmp_path / f"{threads} {is_batched}"
        users_python.forget()
        sys.modules.pop("users_helper", None)
        [(_, evaluations, _)] = make(folder, [f"{line} {SIMULATED} launcher.threads={threads}"], is_batched)
        assert losses(evaluations) == expected


@pytest.mark.parametrize("words", CORRECTED)
def test_only_runs_that_were_wrong_have_a_correction(words):
    assert [*configure(*f"{GOSSIP} {SIMULATED} {words}".split()).corrections] == CORRECTED[words]


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (net("tensor_hook"), []),
        (net("python_draws"), []),
        (net("probe"), ["mean_statistics", "eval_mode"]),
        ("model=users_python:OwnTrain", ["mean_statistics"]),
        (f"{net('accumulation_hook')} algorithm=local_sgd", ["accumulation_hooks"]),
        (f"{net('accumulation_hook')} algorithm=allreduce", []),
    ],
)
def test_real_processes_were_mostly_right(words, expected):
    assert [*configure(*f"{BASE} launcher=local {words}".split()).corrections] == expected


def problem_of(how):
    return Problem(make_network({"_target_": "users_python.Net", "how": how}, (1, 8, 8), 10, seed=0))


BATCH = torch.arange(256.0).sin().view(4, 1, 8, 8), torch.arange(4)


@pytest.mark.parametrize(("how", "learns_statistics"), [("probe", False), ("new_head", False), ("loaded", True)])
def test_a_part_that_was_built_in_eval_stays_so(how, learns_statistics):
    problem = problem_of(how)
    before = torch.cat([*problem.buffers().values()])
    for _ in range(2):
        problem.gradient(problem.x0, BATCH)
        problem.evaluate(problem.x0, [BATCH])
    problem.recalibrate(problem.x0, [BATCH])
    assert problem.model.training
    assert torch.equal(before, torch.cat([*problem.buffers().values()])) != learns_statistics


def test_recalibration_keeps_the_statistics_of_a_part_in_eval():
    problem = problem_of("probe")
    problem.model.middle[0].running_mean += 1
    problem.recalibrate(problem.x0, [BATCH])
    assert problem.model.middle[0].running_mean.tolist() == [1] * 8


def test_a_gradient_goes_through_the_hooks_of_accumulation():
    problem = problem_of("accumulation_hook")
    assert problem.gradient(problem.x0, BATCH)[1][:512].abs().max() == 0.01


@pytest.mark.parametrize(
    ("words", "key", "mentions"),
    [
        (net("torch_generator"), "model._target_", "model.generator"),
        (net("numpy_generator"), "model._target_", "generator"),
        (net("late_counter"), "model._target_", "model.steps"),
        (net("global_counter"), "model._target_", "users_python.GLOBAL['passes']"),
        (net("first_batch"), "model._target_", "model.centre"),
        (net("unseeded_mask"), "model._target_", "seed"),
        (net("global_layers_and_hook"), "model._target_", "hooks"),
        ("problem.loss=users_python:Annealed", "problem.loss", "loss.calls"),
        ("dataset=users_python:Noisy +dataset.has_generator=true", "dataset._target_", "dataset.generator"),
    ],
)
def test_state_that_virtual_workers_would_share_is_refused(words, key, mentions):
    with refused(key, mentions=mentions):
        configure(*f"{GOSSIP} {SIMULATED} {words}".split())
    configure(*f"{GOSSIP} launcher=local {words}".split())


def test_fresh_noise_is_no_state():
    assert not configure(*f"{GOSSIP} {SIMULATED} {net('fresh_noise')}".split()).corrections


def killed_and_resumed(line, folder, monkeypatch):
    """Return whether the run had a checkpoint, and its records."""
    step = training.Training._step

    def step_or_die(self):
        if self.worker.progress >= 5:
            raise KeyboardInterrupt
        step(self)

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):  # noqa: PT012
        patch.setattr(stack.Timer, "is_due", True)
        patch.setattr(training.Training, "_step", step_or_die)
        users_python.forget()
        make(folder, [line])
    users_python.forget()
    return checkpoints.newest(folder / "0") is not None, make(folder, [line])


PLACES = "nested", "vector", "tensor", "closure", "iterator", "generator", "global", "class", "cache"
OPTIMIZER = f"{SMALL} algorithm=dpsgd topology=ring optimizer=users_python:Counting optimizer.lr=0.1"


@pytest.mark.parametrize(
    ("line", "has_checkpoint"),
    [
        *((f"{SMALL} {remembering(place)}", False) for place in PLACES),
        (f"{SMALL} algorithm=users_python:Remembering", True),
        (OPTIMIZER, False),
        (f"{OPTIMIZER} +optimizer.counts=false", True),
        (f"{SMALL} algorithm=dpsgd topology=ring schedule=users_python:Decaying", False),
        (f"{GOSSIP} {SIMULATED} {net('python_draws')}", True),
        (f"{GOSSIP} {SIMULATED} {net('late_python_draws')}", True),
        (f"{GOSSIP} {SIMULATED} dataset=users_python:Noisy", True),
    ],
)
def test_a_killed_run_ends_as_a_whole_one_wherever_it_keeps_state(line, has_checkpoint, tmp_path, monkeypatch):
    users_python.forget()
    whole = make(tmp_path / "whole", [line])
    assert whole[0][0]["engine"] == "stacked"
    assert killed_and_resumed(line, tmp_path / "killed", monkeypatch) == (has_checkpoint, whole)


def whole_and_resumed(words, folder):
    """Train on real processes to the end, and then again from the last checkpoint."""
    line = f"{BASE} model.hidden=[4] checkpoint_every=5 {words}"
    whole = on_real_processes(line, folder)
    assert checkpoints.newest(folder)["step"] == 5
    RunFolder(folder).summary_file.unlink()
    return whole, on_real_processes(line, folder)


@pytest.mark.multiproc
@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    "words",
    [
        *map(remembering, ["object", "nested", "vector", "tensor", "generator", "global", "class", "helper", "draws"]),
        "algorithm=dpsgd topology=ring optimizer=users_python:Counting optimizer.lr=0.1",
        "algorithm=dpsgd topology=ring optimizer=users_python:CountingInClass optimizer.lr=0.1",
        "algorithm=dpsgd topology=ring schedule=users_python:Decaying",
        "algorithm=allreduce compression=users_python:Smoothing",
    ],
)
def test_real_processes_resume_with_the_state_outside_s(words, tmp_path):
    whole, resumed = whole_and_resumed(words, tmp_path)
    assert resumed == whole


@pytest.mark.multiproc
@pytest.mark.slow
@pytest.mark.parametrize(("place", "path"), [("closure", "closure.count"), ("iterator", "counter")])
def test_real_processes_do_not_resume_without_it(place, path, tmp_path):
    with pytest.raises(Exception, match=f"cannot resume.*{path}.*rerun=true"):
        whole_and_resumed(remembering(place), tmp_path)


def test_a_checkpoint_cannot_call_other_code():
    config = configure(*f"{SMALL} {remembering('nested')}".split())
    with closing(Simulation(config, torch.device("cpu"))) as simulation:
        outside = OutsideState(simulation.members[0], simulation.algorithm)
        with pytest.raises(pickle.UnpicklingError, match="print"):
            outside._put_back(outside.save() | {"values": (pickle.dumps(print).decode("latin-1"), [])})


@pytest.mark.parametrize("place", ["vector", "tensor"])
def test_a_stack_with_such_state_keeps_its_rows_when_a_run_ends(place, tmp_path):
    line = f"{SMALL} algorithm=users_python:Remembering algorithm.place={place} evaluation.patience=1 steps=18"
    lines = [f"{line} optimizer.lr={lr}" for lr in (1, 1e-9)]
    together = make(tmp_path / "together", lines)
    assert "stopped_at" in together[1][0]
    assert together[0] == make(tmp_path / "alone", lines[:1])[0]


METHOD = """
from distsgd import Stepwise
import privacy

class Private(Stepwise):
    def __init__(self):
        self.source = privacy.Source()

    async def step(self, worker, s):
        s.x = worker.descend(s.x, await worker.gradient(s.x)) + self.source.noise()
        s.k += 1
"""
HELPER = """
import os, random
import numpy as np
import torch
{module}
class Source:
    def __init__(self, seed=None):
        self.own = {own}

    def noise(self, seed=None):
        return float({noise})
"""


@pytest.fixture
def method_with(tmp_path, monkeypatch):
    def write(noise, module="", own="None", method=METHOD):
        (tmp_path / "private.py").write_text(textwrap.dedent(method))
        (tmp_path / "privacy.py").write_text(HELPER.format(module=module, own=own, noise=noise))
        return f"{SMALL} algorithm=private:Private optimizer.lr=1e-9"

    monkeypatch.syspath_prepend(tmp_path)
    yield write
    for name in ("private", "privacy"):
        sys.modules.pop(name, None)


@pytest.mark.parametrize(
    "helper",
    [
        {"noise": "np.random.default_rng().normal()"},
        {"noise": "np.random.default_rng(seed).normal()"},
        {"noise": "random.Random().random()"},
        {"noise": "os.urandom(1)[0]"},
        {"noise": "RNG.normal()", "module": "RNG = np.random.default_rng()"},
        {"noise": "self.own.normal()", "own": "np.random.RandomState(seed)"},
        {"noise": "self.own.normal()", "own": "getattr(np.random, 'default_rng')()"},
        {"noise": "self.own", "own": "torch.rand(())"},
    ],
    ids=str,
)
def test_each_worker_draws_its_own_noise(helper, method_with, tmp_path):
    line = method_with(**helper)
    [(summary, evaluations, _)] = make(tmp_path / "runs", [line])
    assert (summary["engine"], evaluations[-1]["consensus_distance"] > 1e-3) == ("events", True)
    assert configure(*line.split()).corrections == ["shared_generators"]


@pytest.mark.parametrize("package", ["library", "library/rules"])
def test_each_worker_imports_through_folders_that_have_no_init(package, method_with, tmp_path):
    (tmp_path / "library/rules/inner").mkdir(parents=True)
    (tmp_path / package / "__init__.py").touch()
    (tmp_path / "library/rules/inner/counter.py").write_text("import itertools\nCOUNT = itertools.count()")
    line = method_with("next(library.rules.inner.counter.COUNT)", "import library.rules.inner.counter")
    try:
        [(summary, evaluations, _)] = make(tmp_path / "runs", [line], "false")
    finally:
        for name in [name for name in sys.modules if name.partition(".")[0] == "library"]:
            del sys.modules[name]
    assert (summary["engine"], evaluations[-1]["consensus_distance"] < 1e-3) == ("events", True)


def test_a_generator_that_the_method_does_not_use_changes_nothing(method_with, tmp_path):
    line = method_with("0", "def split(seed):\n    return np.random.default_rng(seed).permutation(9)")
    assert make(tmp_path / "runs", [line])[0][0]["engine"] == "stacked"
    assert not configure(*line.split()).corrections


@pytest.mark.parametrize(("mention", "corrections"), [("", []), ("import random", ["shared_generators"])])
def test_a_modules_seeded_generator_gives_each_worker_the_same_numbers(mention, corrections, method_with, tmp_path):
    line = method_with("RNG.normal()", "RNG = np.random.default_rng(7)", method=mention + METHOD)
    [(summary, evaluations, _)] = make(tmp_path / "runs", [line])
    assert (summary["engine"], evaluations[-1]["consensus_distance"] < 1e-6) == ("stacked", True)
    assert [*configure(*line.split()).corrections] == corrections
