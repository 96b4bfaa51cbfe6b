"""The means that a script sees under a split batch: of the machines' models, and of their metrics."""

from unittest.mock import patch

import pytest
import torch
from rank_pool import run_processes

from distsgd import DistributedOptimizer
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.integrations.parts import mean_of
from distsgd.own_loop.optimizer import participant_of
from distsgd.own_loop.participant.terms import Plan
from distsgd.own_loop.split.settings import Settings
from distsgd.own_loop.split.shape import Shape
from distsgd.own_loop.split.terms import Cutting, Terms

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
SHAPE = Shape(None, 1, 4, 1)
RATE = 0.01
STEPS = 10


def train(folder, overlap):
    torch.manual_seed(0)
    model = torch.nn.Linear(1001, 601, bias=False)
    settings = {"compression": "int8", "period": 4, "overlap": overlap, "elastic": folder, "timeout_s": 120}
    optimizer = DistributedOptimizer(torch.optim.Adam(model.parameters(), RATE), model, "split_local_sgd", **settings)
    participant = participant_of(optimizer)
    split = participant.split(Terms(shape=SHAPE, own=SHAPE, is_free=True, find_cutting=Cutting), Settings([3, 1]))
    participant.begin(Plan(total=STEPS))
    for _ in range(STEPS):
        participant.begin_step()
        split.share([[0], [1], [2], [3]])
        model(torch.randn(1, 1001)).square().sum().backward()
        participant.step()
        optimizer.zero_grad()
    own = model.weight.detach().clone()
    watched = patch.object(ElasticTransport, "start_sum", autospec=True, side_effect=ElasticTransport.start_sum)
    with watched as sums, participant.averaged():
        shown = model.weight.detach().clone()
    assert torch.equal(model.weight, own)
    assert sum(call.args[1].nbytes for call in sums.call_args_list) < 0.26 * own.nbytes
    assert mean_of(participant, {"loss": 4.0 * participant.rank}) == {"loss": 1.0}
    participant.finish()
    return own, shown


@pytest.mark.parametrize("overlap", [0, 3])
def test_the_mean_model_takes_a_quarter_of_the_bytes_and_metrics_go_by_quota(overlap, tmp_path):
    (first, shown), (second, shown_there) = run_processes(train, 2, tmp_path / "run", overlap, fresh=True)
    assert torch.equal(shown, shown_there)
    assert (first - second).abs().max() > RATE
    assert (shown - (first + second) / 2).abs().max() < 0.01 * (first - second).abs().max()
