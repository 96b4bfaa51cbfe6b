"""With SparseLoCo, several workers learn more per step than one machine."""

import pytest
from rank_pool import run_processes
from small_trainings import TRAININGS, measuring, train

from distsgd.algorithms.sparseloco import RELEASED

pytestmark = [pytest.mark.multiproc, pytest.mark.slow, pytest.mark.usefixtures("one_thread")]


def with_sparseloco(name, lr, settings):
    return train(TRAININGS[name], lr, method="sparseloco", **settings)


def with_auto(name, lr, link):
    with measuring(link):
        return train(TRAININGS[name], lr, method="auto", total_steps=TRAININGS[name].steps)


def alone_for_longer(name, lr):
    training = TRAININGS[name]
    return train(training._replace(steps=round(1.3 * training.steps)), lr)


@pytest.mark.gate
def test_four_workers_beat_one_machine_where_the_earlier_rule_did_not():
    ours, earlier = (run_processes(with_sparseloco, 4, "regression", 0.04, each)[0] for each in ({}, {**RELEASED}))
    assert ours < train(TRAININGS["regression"], 0.04) < earlier


def test_two_workers_beat_one_machine_with_sparse_embeddings():
    longer = alone_for_longer("recommender", 0.4)
    assert run_processes(with_sparseloco, 2, "recommender", 0.4, {})[0] < longer
    for link in (14, 140):
        assert run_processes(with_auto, 2, "recommender", 0.4, link)[0] < longer


def test_two_workers_beat_one_machine_with_a_low_learning_rate():
    ours = run_processes(with_sparseloco, 2, "gpt-small-batch", 0.005 / 32, {})[0]
    assert ours < alone_for_longer("gpt-small-batch", 0.005 / 32)
