"""A run keeps the model that it has evaluated: loaded by the user's own class, it has the score of the summary."""

import json
import tempfile
from pathlib import Path

import pytest
import torch
from harness import composed_parts, configure
from refusals import refused
from safetensors import safe_open
from safetensors.torch import load_file
from saved_scores import VIRTUAL, assert_has_score, finished, no_room
from torch import nn

import distsgd
from distsgd.core import weights_file
from distsgd.core.meeting.blobs import write_blob
from distsgd.core.meeting.folder import Folder
from distsgd.runner import data
from distsgd.runner.launchers import shipping
from distsgd.runner.launchers.planned_runs import LaunchedRun
from distsgd.runner.request.request import Request
from distsgd.runner.runs import checkpoints, saved_model
from distsgd.runner.runs.files import write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.simulator.run import simulate

SHORT = f"model={__name__}:Tied device=cpu nodes=2 steps=7 batch_size=8 dataset.test_samples=50"


class Tied(nn.Sequential):
    def __init__(self):
        first, second = nn.Linear(12, 12), nn.Linear(12, 12)
        second.weight = first.weight
        super().__init__(nn.Conv2d(1, 3, 4, 4), nn.BatchNorm2d(3), nn.Flatten(), first, nn.Dropout(0.1), second)


class Noted(Tied):
    def get_extra_state(self):
        return {"note": "no tensor"}

    def set_extra_state(self, state):
        self.note = state["note"]


def loaded(folder):
    model = Tied()
    model.load_state_dict(load_file(folder / "model.safetensors"))
    return model


@pytest.mark.slow_after_first
@pytest.mark.multiproc
@pytest.mark.parametrize(
    ("line", "of"),
    [
        ("algorithm=sgp evaluation.batch_norm=average problem.channels_last=true", "mean"),
        ("algorithm=dpsgd gpus_per_node=2 evaluation.batch_norm=recalibrate evaluation.model=workers", "mean"),
        ("algorithm=easgd_sync", "centre"),
        ("algorithm=easgd_sync evaluation.model=mean", "mean"),
        ("algorithm=downpour server.shards=2", "centre"),
    ],
)
def test_the_saved_model_has_the_score_on_both_runtimes(line, of, tmp_path):
    config, real = finished(tmp_path, f"{SHORT} launcher=local {line}")
    _, virtual = finished(tmp_path, f"{SHORT} {VIRTUAL} {line} problem.batched=false")
    _, stacked = finished(tmp_path, f"{SHORT} {VIRTUAL} {line}")
    for folder in (real, virtual, stacked):
        assert_has_score(loaded(folder), folder, of)
    if not config.asynchronous:
        assert (real / "model.safetensors").read_bytes() == (virtual / "model.safetensors").read_bytes()


def test_python_gets_the_users_own_class(tmp_path):
    _, folder = finished(tmp_path, f"{SHORT} {VIRTUAL} algorithm=sgp")
    run = distsgd.Run(folder)
    model = run.model()
    assert (type(model), type(model[4]), model.training) == (Tied, nn.Dropout, False)
    assert model[3].weight is model[5].weight
    assert run.model_path == folder / "model.safetensors"
    assert_has_score(model, folder)


def test_a_state_with_other_objects_is_pickled(tmp_path):
    _, folder = finished(tmp_path, f"{SHORT} {VIRTUAL} model={__name__}:Noted")
    assert saved_model.inside(folder).name == "model.pt"
    model = distsgd.Run(folder).model()
    assert model.note == "no tensor"
    assert_has_score(model, folder)


def test_every_type_and_shape_is_read_back(tmp_path, monkeypatch):
    monkeypatch.setattr(weights_file, "PIECE", 4)
    state = {str(kind): torch.arange(15).view(3, 5).to(kind).T for kind in weights_file.TYPES}
    state |= {"empty": torch.zeros(0, 3), "scalar": torch.tensor(7), "spread": torch.ones(1).expand(9)}
    weights_file.write(tmp_path / "file", state, {})
    torch.testing.assert_close(load_file(tmp_path / "file"), state, rtol=0, atol=0)


def test_only_real_runs_outside_studies_save_unless_it_is_typed(tmp_path):
    assert configure("launcher=local").save_model is True
    assert configure("launcher=simulated").save_model is False
    for typed, saves in (([], False), (["save_model=true"], True)):
        [cells] = composed_parts(["experiment=sgp/consensus", "scale=laptop", *typed])
        assert {config.save_model for config, _ in cells} == {saves}
    with refused("save_model", True):
        configure("launcher=simulated", "cost=resnet50_v100", "problem=none", "save_model=true")
    _, folder = finished(tmp_path, f"{SHORT} launcher=simulated gpus_per_node=1")
    with refused("run", mentions="save_model=true rerun=true"):
        distsgd.Run(folder).model()


@pytest.mark.multiproc
def test_a_full_disk_keeps_the_scores_and_the_same_command_makes_up_for_the_model(tmp_path):
    line = f"{SHORT} launcher=local algorithm=sgp checkpoint_every=5"
    config, folder = finished(tmp_path, line, is_full=True)
    loss = RunFolder(folder).summary()["loss_mean_model"]
    assert checkpoints.steps(folder) == [5]
    assert not [*folder.glob("*model*")]
    [remark] = saved_model.remarks(folder, config)
    assert all(fact in remark for fact in ("No space left", "resumes from step 5"))
    assert not LaunchedRun(config, Request(), "", folder).done
    assert LaunchedRun(config | {"save_model": False}, Request(), "", folder).done
    finished(tmp_path, line)
    assert [RunFolder(folder).summary()[key] for key in ("loss_mean_model", "restarts")] == [loss, 1]
    assert LaunchedRun(config, Request(), "", folder).done
    assert_has_score(loaded(folder), folder)


def test_a_model_without_room_goes_to_the_temporary_folder(tmp_path, monkeypatch):
    write, spare = weights_file.write, tmp_path / "other disk"
    spare.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(spare))
    monkeypatch.setattr(
        weights_file, "write", lambda path, *rest: (write if spare in path.parents else no_room)(path, *rest)
    )
    config, folder = finished(tmp_path, f"{SHORT} {VIRTUAL}")
    [path] = spare.glob("*/model.safetensors")
    assert str(path) in saved_model.remarks(folder, config)[0]
    assert_has_score(distsgd.Run(folder).model(), folder)


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.setattr(shipping, "MOST_BYTES", 8)
    for node in (0, 1):
        (tmp_path / f"{node}/run/log").mkdir(parents=True)
    write_json(tmp_path / "1/run/summary.json", {})
    return [shipping.Shipping(Folder(tmp_path / "place"), tmp_path / f"{n}/run", range(n, n + 1)) for n in (0, 1)]


@pytest.mark.parametrize("must_travel", [False, True])
def test_the_model_travels_only_if_node_0_lacks_it(nodes, must_travel):
    first, second = nodes
    files = {"model/config.json": b"{}", "model/empty": b"", "model/model.safetensors": bytes(range(24))}
    (second.run.path / "model").mkdir()
    for name, content in files.items():
        (second.run.path / name).write_bytes(content)
    saved_model.write_report(second.run.path, saved_model.Report(must_travel=must_travel))
    second.share_result()
    first.share_result()
    arrived = {str(path.relative_to(first.run.path)): path.read_bytes() for path in first.run.path.glob("model/*")}
    assert arrived == (files if must_travel else {})
    assert first.run.summary_file.exists()


@pytest.mark.parametrize("files", [[["config.yaml", 1]], [["model/../state.json", 1]], [["model.safetensors", 5]]])
def test_other_files_and_half_a_model_are_not_taken(nodes, files):
    first, second = nodes
    write_blob(first.store, "run/model", [b"x"], files=files)
    second.share_result()
    first.share_result()
    assert [*filter(Path.is_file, first.run.path.rglob("*"))] == [first.run.summary_file]


def test_the_file_says_how_its_inputs_were_normalised(tmp_path):
    config = configure("launcher=simulated", "nodes=2", "gpus_per_node=1", "steps=1", "save_model=true")
    RunFolder(tmp_path).log_folder.mkdir()
    simulate(config, tmp_path, torch.device("cpu"))
    with safe_open(tmp_path / "model.safetensors", "pt") as file:
        inputs = json.loads(file.metadata()["inputs"])
    dataset = data.load(config.dataset)
    by_hand = (dataset._test[0][:5] / inputs["white"] - inputs["mean"][0]) / inputs["std"][0]
    torch.testing.assert_close(by_hand, next(iter(dataset.test_batches(5)))[0])
