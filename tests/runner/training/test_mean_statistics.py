"""By default, the mean model is scored with the mean of all workers' BatchNorm statistics."""

import json

import pytest
import torch
from harness import configure
from torch import nn

from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.identity import identity
from distsgd.runner.simulator.run import simulate

SKEWED = ("launcher=simulated", "nodes=4", "gpus_per_node=1", "sampling=dirichlet", "sampling.alpha=0.05", "steps=12")


def normalised(classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 16), nn.BatchNorm1d(16), nn.ReLU(), nn.Linear(16, classes))


class Centred(nn.Linear):
    """It keeps its own running mean, or a constant one."""

    def __init__(self, classes, rate=0.1):
        super().__init__(64, classes)
        self.rate = rate
        self.register_buffer("centre", torch.zeros(64))

    def forward(self, images):
        if self.training:
            self.centre.lerp_(images.flatten(1).mean(0), self.rate)
        return super().forward(images.flatten(1) - self.centre)


def summary(folder, *words):
    RunFolder(folder).log_folder.mkdir(parents=True)
    simulate(configure(*SKEWED, *words), folder, torch.device("cpu"))
    return json.loads(RunFolder(folder).summary_file.read_text())


@pytest.mark.parametrize("model", ["normalised", "Centred"])
def test_the_default_score_is_that_of_the_average(model, tmp_path):
    default, average, own = (
        summary(tmp_path / way, f"model={__name__}:{model}", *[f"evaluation.batch_norm={way}"] * (way != "default"))
        for way in ("default", "average", "own")
    )
    assert default["loss_mean_model"] == average["loss_mean_model"] != own["loss_mean_model"]
    assert default["batch_norm"] == "average"
    assert default["identity"] != own["identity"]


@pytest.mark.parametrize(
    ("words", "is_new"),
    [
        (["model=resnet20", "dataset=synthetic", "dataset.train_samples=64", "dataset.test_samples=4"], True),
        ([f"model={__name__}:normalised", "nodes=1"], False),
        ([f"model={__name__}:Centred", "+model.rate=0.0"], False),
        (["model=mlp"], False),
    ],
)
def test_only_runs_whose_statistics_differ_between_processes_are_new(words, is_new):
    assert (identity(configure(*words)) != identity(configure(*words, "evaluation.batch_norm=own"))) == is_new
