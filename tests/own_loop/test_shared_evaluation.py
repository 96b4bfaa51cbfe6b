"""The first machine takes another's result for a call of the model only if that call has changed nothing."""

from functools import partial
from types import SimpleNamespace

import numpy as np
import pytest
import torch

from distsgd.integrations.parts import update_to_agreed
from distsgd.integrations.split.evaluation import Evaluation

BATCHES = [torch.full((1,), number + 1.0) for number in range(4)]
EFFECTS = {
    "none": lambda model, x: None,
    "a number": lambda model, x: setattr(model, "last", float(x)),
    "a list": lambda model, x: model.kept["all"].append(x),
    "a dictionary": lambda model, x: model.kept.update(last=x),
    "a tensor": lambda model, x: model.total.add_(x),
    "an array": lambda model, x: model.counts.fill(float(x)),
    "an object": lambda model, x: setattr(model.meter, "last", float(x)),
    "a random number": lambda model, x: torch.rand(1),
}


class Meter:
    last = 0.0


class Model(torch.nn.Module):
    def __init__(self, effect):
        super().__init__()
        self.weight = torch.nn.Parameter(torch.tensor(2.0))
        self.effect = effect
        self.kept = {"all": [], "last": None}
        self.counts = np.zeros(1)
        self.meter = Meter()

    def forward(self, x):
        self.effect(self, x)
        return x * self.weight


def evaluate(effect, sent, leads, waits=None):
    """Return the outputs, and the number of batches that this machine has computed."""
    model = Model(effect)
    computed = []

    def call(x):
        computed.append(x)
        return model(x)

    def send(key, result):
        sent[key] = result
        return True

    def arrived(key, patience_s):
        if waits is not None:
            waits.append(patience_s > 0)
        return sent.get(key)

    results = SimpleNamespace(is_shared=True, own=range(2) if leads else range(2, 4), send=send, arrived=arrived)
    split = SimpleNamespace(leads=leads, results=lambda _: results, parameters=[model.weight], is_behind=False)
    split.note_saving = lambda seconds: None
    evaluation = Evaluation(split, len(BATCHES))
    with torch.inference_mode():
        model.total = torch.zeros(1)
        own = (x for x in BATCHES if evaluation.begin_batch())
        outputs = [float(evaluation.result(partial(call, x), ((x,), {}), model.modules())) for x in own]
    return outputs, len(computed)


@pytest.mark.parametrize("effect", EFFECTS)
def test_the_first_machine_makes_each_call_that_changes_something(effect):
    sent = {}
    evaluate(EFFECTS[effect], sent, leads=False)
    assert evaluate(EFFECTS[effect], sent, leads=True) == ([2, 4, 6, 8], 2 if effect == "none" else 4)


@pytest.mark.parametrize("has_helped", [False, True])
def test_the_first_machine_waits_for_a_result_only_after_one_has_saved_it_time(has_helped):
    sent = {}
    waits = []
    if has_helped:
        evaluate(EFFECTS["none"], sent, leads=False)
    evaluate(EFFECTS["none"], sent, leads=True, waits=waits)
    assert waits == [False, has_helped]


@pytest.mark.parametrize("owner", [None, 0])
def test_a_metric_on_which_the_machines_agree_keeps_its_type(owner):
    theirs = {"loss": 3.0, "samples": 8.0}
    participant = SimpleNamespace(owner=owner, of_owner=lambda _: theirs, gather=lambda own: {0: theirs, 1: own})
    participant.quota_of = lambda _: 1.0
    metrics = {"loss": 2.0, "samples": 8, "name": "text"}
    update_to_agreed(participant, metrics)
    assert repr(metrics) == repr({"loss": 3.0 if owner == 0 else 2.5, "samples": 8, "name": "text"})
