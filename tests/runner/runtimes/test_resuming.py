"""A run of the event engine that was killed goes on from its checkpoint, and ends with the same files."""

import pytest
import torch
from harness import FEDERATED, configure

from distsgd.core.torch_shortcuts import is_untouched, lazy_copy
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.config import conf_dir
from distsgd.runner.simulator.events import resuming
from distsgd.runner.simulator.events.heap import heap_of
from distsgd.runner.simulator.run import simulate
from distsgd.runner.training.by_time import Timer

SMALL = """launcher=simulated nodes=4 gpus_per_node=1 steps=24 evaluation.every_steps=5 batch_size=8
    record_every=2 cluster.compute.distribution=lognormal cluster.compute.sigma=0.5"""
IMAGES = "dataset=synthetic dataset.shape=[3,8,8] dataset.train_samples=64 dataset.test_samples=16 batch_size=2"
FAILS = "cost=resnet50_v100 failures.plan=[{worker:1,dies_at_s:0.02,returns_at_s:0.12}]"
METHODS = sorted(path.stem for path in (conf_dir() / "algorithm").glob("*.yaml"))


def files_of(line, folder):
    run = RunFolder(folder)
    run.log_folder.mkdir(parents=True, exist_ok=True)
    model = "" if "model=" in line else "model.hidden=[8]"
    simulate(configure(*f"{SMALL} {model} {line}".split()), folder, torch.device("cpu"))
    return [file.read_text() for file in (run.rows_file(0), run.evaluations_file, run.summary_file)]


def kill(line, folder, monkeypatch, step):
    """Let the run save in the last steps until this one, and go on for two more steps."""
    save = resuming.Checkpoints._save

    def saving(self):
        if self.step >= step + 2:
            raise KeyboardInterrupt
        if step - 3 < self.step <= step:
            save(self)

    with monkeypatch.context() as patch:
        patch.setattr(Timer, "is_due", True)
        patch.setattr(resuming.Checkpoints, "_save", saving)
        with pytest.raises(KeyboardInterrupt):
            files_of(line, folder)
    assert resuming.has_checkpoint(folder)
    assert checkpoints.newest(folder)["step"] > step - 3


def assert_resumes(line, folder, monkeypatch, capsys, starts_again=False):
    whole = files_of(line, folder / "whole")
    for step in (7, 14):
        kill(line, folder / "killed", monkeypatch, step)
    capsys.readouterr()
    with monkeypatch.context() as patch:
        if not starts_again:
            restore, restored = resuming.Checkpoints._restore, []
            patch.setattr(resuming.Checkpoints, "_restore", lambda *given: restored.append(restore(*given)))
        assert files_of(line, folder / "killed") == whole
    assert ("starts again" in (said := capsys.readouterr().out)) == starts_again, said
    assert starts_again or restored
    assert not checkpoints.newest(folder / "killed")


@pytest.mark.slow_after_first
@pytest.mark.parametrize("method", METHODS)
def test_every_method_resumes(method, tmp_path, monkeypatch, capsys):
    short = "algorithm.period=2" * (method in FEDERATED)  # a checkpoint counts whole rounds
    assert_resumes(f"algorithm={method} {short} problem.batched=false", tmp_path, monkeypatch, capsys)


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    "line",
    [
        "algorithm=keeping:Everywhere",
        "algorithm=adpsgd model=keeping:Jittering",
        "algorithm=adpsgd optimizer=adamw schedule=cosine evaluation.patience=2",
        f"algorithm=adpsgd model=resnet20 nodes=2 {IMAGES}",
        f"algorithm=downpour model=cifar_cnn {IMAGES} dataset.shape=[3,32,32] nodes=2 gpus_per_node=2",
        "algorithm=async_sgd optimizer.lr=9e5",
        "algorithm=sgp algorithm.overlap=2 cluster.inter.loss=0.1",
        "algorithm=allreduce compression=power_sgd",
        "algorithm=eager_diloco algorithm.period=3 compression=int4 cost=resnet50_v100",
        "algorithm=choco compression=random_k",
        f"algorithm=adpsgd {FAILS}",
        f"algorithm=sgp {FAILS} model=resnet20 {IMAGES}",
        f"algorithm=local_sgd algorithm.period=2 failures.collective=continue {FAILS}",
        "algorithm=diloco algorithm.period=3 algorithm.base.by_speed=true",
        "algorithm=scaffold clients=12 sampling=dirichlet algorithm.period=3 problem.batched=false",
        "algorithm=local_sgd clients=12 algorithm.period=3 compression=top_k problem.batched=false",
    ],
)
def test_other_runs_resume(line, tmp_path, monkeypatch, capsys):
    assert_resumes(line, tmp_path, monkeypatch, capsys)


@pytest.mark.parametrize("method", ["Adaptive", "Picky"])
def test_a_run_that_cannot_be_replayed_starts_again(method, tmp_path, monkeypatch, capsys):
    assert_resumes(f"algorithm=keeping:{method} problem.batched=false", tmp_path, monkeypatch, capsys, True)


def test_lazy_copies_stay_shared_and_are_stored_once(tmp_path):
    x = torch.randn(100)
    heap = heap_of([x, copy := lazy_copy(x)], without=())
    torch.save(heap.values(), tmp_path / "file")
    assert is_untouched(copy)
    (one, _, _), (other, _, _) = torch.load(tmp_path / "file", weights_only=True)
    assert one is other


def test_checkpoints_change_nothing(tmp_path, monkeypatch):
    plain = files_of("algorithm=adpsgd", tmp_path / "plain")
    monkeypatch.setattr(Timer, "is_due", True)
    assert files_of("algorithm=adpsgd", tmp_path / "saved") == plain
