"""A quick part of scripts/benchmark_learning.py. It uses only the tuned half."""

import pytest
from rank_pool import run_processes
from suite import tuned
from suite.loop import train
from suite.ways import EARLIER, OURS, train_with

pytestmark = [pytest.mark.multiproc, pytest.mark.slow, pytest.mark.usefixtures("one_thread")]

TRAININGS = {each.name: each for each in tuned.TRAININGS}


def losses(name, lr, ways):
    return [train_with(way, TRAININGS[name], lr, 0).loss for way in ways]


@pytest.mark.gate
def test_four_workers_beat_one_machine_where_the_earlier_rule_did_not():
    ours, earlier = run_processes(losses, 4, "regression", 0.04, [OURS[0], EARLIER])[0]
    assert ours < train(TRAININGS["regression"], 0.04, 0).loss < earlier


def test_two_workers_beat_one_machine_with_sparse_embeddings():
    training = TRAININGS["recommender"]
    longer = train(training._replace(steps=round(1.3 * training.steps)), 0.4, 0)
    assert max(run_processes(losses, 2, "recommender", 0.4, OURS)[0]) < longer.loss


def test_two_workers_beat_one_machine_with_a_low_learning_rate():
    [ours] = run_processes(losses, 2, "gpt-small-batch", 0.005 / 32, OURS[:1])[0]
    training = TRAININGS["gpt-small-batch"]
    assert ours < train(training._replace(steps=round(1.3 * training.steps)), 0.005 / 32, 0).loss
