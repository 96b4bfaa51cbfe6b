"""The means that a script sees under a split batch: of the machines' models, and of their metrics."""

from unittest.mock import patch

import pytest
import torch
from loops import vector
from rank_pool import run_processes
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard

from distsgd import DistributedOptimizer
from distsgd.core.elastic.transport import ElasticTransport
from distsgd.integrations.parts import mean_of
from distsgd.participant.optimizer import participant_of
from distsgd.participant.plan import Plan
from distsgd.split_batch.options import StepOptions
from distsgd.split_batch.settings import Settings
from distsgd.split_batch.shape import Shape

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
SHAPE = Shape(None, 1, 4, 1)
RATE = 0.01
STEPS = 10
SETUPS = {  # more settings, the processes of a machine, and whether they shard the model
    "plain": ({}, 1, False),
    "overlap": ({"overlap": 3}, 1, False),
    "offload": ({"offload": True}, 1, False),
    "two processes": ({}, 2, False),
    "FSDP2": ({}, 2, True),
}


def train(folder, more, processes, is_sharded):
    torch.manual_seed(0)
    model = torch.nn.Linear(1001, 601, bias=False)
    settings = {"compression": "int8", "period": 4, "elastic": folder, "timeout_s": 120} | more
    if processes > 1:
        mesh = init_device_mesh("cpu", (2, processes), mesh_dim_names=("machines", "inside"))["inside"]
        settings["worker"] = mesh.get_group()
    if is_sharded:
        fully_shard(model, mesh=mesh)
    optimizer = DistributedOptimizer(torch.optim.Adam(model.parameters(), RATE), model, "split_local_sgd", **settings)
    participant = participant_of(optimizer)
    split = participant.split(StepOptions(shape=SHAPE, own=SHAPE, is_free=True), Settings([3, 1]))
    participant.begin(Plan(total=STEPS))
    for _ in range(STEPS):
        participant.begin_step()
        split.share([[0], [1], [2], [3]])
        model(torch.randn(1, 1001)).square().sum().backward()
        participant.step()
        optimizer.zero_grad()
    own = vector(model)
    watched = patch.object(ElasticTransport, "start_sum", autospec=True, side_effect=ElasticTransport.start_sum)
    with watched as sums, participant.averaged():
        shown = vector(model)
    assert torch.equal(vector(model), own)
    assert sum(call.args[1].nbytes for call in sums.call_args_list) < 0.26 * own.nbytes
    assert mean_of(participant, {"loss": 4.0 * participant.rank}) == {"loss": 1.0}
    participant.finish()
    return own, shown


@pytest.mark.parametrize("setup", SETUPS)
def test_the_mean_model_takes_a_quarter_of_the_bytes_and_metrics_go_by_quota(setup, tmp_path):
    more, processes, is_sharded = SETUPS[setup]
    results = run_processes(train, 2 * processes, tmp_path / "run", more, processes, is_sharded, fresh=True)
    (first, shown), *_, (second, shown_there) = results
    assert torch.equal(shown, shown_there)
    assert (first - second).abs().max() > RATE
    assert (shown - (first + second) / 2).abs().max() < 0.01 * (first - second).abs().max()
