"""Test which inner methods, optimizers and failures a method can be combined with."""

from __future__ import annotations

from dataclasses import dataclass

import pytest
import torch
from harness import configure
from refusals import refused

from distsgd.algorithms.stepwise import State
from distsgd.core.handles import Ready
from distsgd.core.serialization import decode, encode

SGP = ("algorithm.base._target_=distsgd.algorithms.sgp.SGP", "topology=one_peer_exponential")


def test_another_base_brings_its_own_settings():
    """LocalSteps has the setting `by_speed`, and SGP does not."""
    assert configure("algorithm=diloco", *SGP)["algorithm"]["base"].keys() == {"_target_"}
    with refused("algorithm.base.by_speed", mentions="SGP"):
        configure("algorithm=diloco", *SGP, "algorithm.base.by_speed=true")


@pytest.mark.parametrize(
    ("typed", "key", "value", "facts"),
    [
        ("qg_dsgdm optimizer.momentum=0.9", "optimizer.momentum", 0.9, "qg_dsgdm"),
        ("qg_dsgdm optimizer=sgd", "optimizer", "sgd", ["qg_dsgdm", "optimizer=plain_sgd"]),
        ("decoupled_momentum optimizer=adamw", "optimizer", "adamw", "optimizer=signed_sgd"),
        ("decoupled_momentum optimizer.clip_norm=1", "optimizer.clip_norm", 1, "sign"),
        ("grouping_sgd algorithm.S=2 algorithm.groups=[[0,1,2,3]]", "algorithm.S", 2, "algorithm.groups"),
        ("streaming_diloco algorithm.base._target_=algorithms.local_sgd.LocalSGD", "algorithm.base", "LocalSGD", "SGP"),
        (
            "slowmo algorithm.base._target_=algorithms.gradient_tracking.GradientTracking "
            "topology=bipartite_exponential launcher=simulated cluster.inter.loss=0.1",
            "cluster.inter.loss",
            ...,
            "slowmo",
        ),
    ],
)
def test_what_does_not_go_together_is_refused(typed, key, value, facts):
    with refused(key, value, mentions=facts):
        configure(*f"algorithm={typed} nodes=4 device=cpu".split())


@dataclass
class Under(State):
    way: object = None


def test_a_checkpoint_has_all_that_a_state_holds(monkeypatch):
    s = Under(torch.ones(3), way=Ready(torch.zeros(2)))
    s.seen = {"a": [1, 2.5]}
    again = decode(encode(s))
    assert type(again) is Under
    assert torch.equal(again.x, s.x)
    assert torch.equal(again.way.value, torch.zeros(2))
    assert again.seen == s.seen
