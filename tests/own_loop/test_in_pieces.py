"""Working in place and in pieces gives the bits of whole, new vectors."""

import contextlib
import copy
import functools
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from loops import loss_of, of_all, on_ranks, stored, train, vector, wrapped
from refusals import refused
from small_pieces import small_pieces
from torch import nn
from torch.distributed.fsdp import fully_shard

from distsgd.algorithms.diloco import DiLoCo
from distsgd.algorithms.streaming_diloco import StreamingDiLoCo
from distsgd.core.elastic import buckets
from distsgd.core.handles import Ready
from distsgd.core.real import means, pair_mean
from distsgd.core.real.exchange import wait_for
from distsgd.core.real.transport import MOST_UNSENT
from distsgd.errors import LoopError

CASES = [
    ("allreduce", {"compression": "int8"}),
    ("allreduce", {"compression": "power_sgd"}),
    ("allreduce", {"compression": "random_k"}),
    ("local_sgd", {"period": 2}),
    ("local_sgd", {"period": 2, "compression": "sign"}),
    ("diloco", {"period": 2}),
    ("diloco", {"period": 2, "compression": {"name": "int4", "feedback": True}}),
    ("diloco", {"period": 2, "compression": "top_k", "outer_beta2": 0.9}),
    ("diloco", {"period": 2, "dropped": 0.4}),
    ("streaming_diloco", {"period": 4, "keep": 0.3}),
    ("streaming_diloco", {"period": 4, "compression": "int8"}),
    ("streaming_diloco", {"period": 4, "overlap": 0, "compression": "bfloat16"}),
    ("eager_diloco", {"period": 2}),
    ("sparseloco", {"period": 2}),
    ("split_local_sgd", {"period": 2, "compression": "int4"}),
    ("split_local_sgd", {"period": 2, "overlap": 1, "compression": "int8"}),
    ("slowmo", {"period": 2}),
    ("hier_avg", {"K1": 1, "K2": 3, "S": 1}),
    ("sgp", {"overlap": 1, "merge": "exact"}),
]


def wide():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(6, 251), nn.Tanh(), nn.Linear(251, 149), nn.Tanh(), nn.Linear(149, 1))


@contextlib.contextmanager
def new_vectors():
    """Treat every method like a user's own."""
    with (
        mock.patch("distsgd.core.real.worker.reuses_memory", return_value=False),
        mock.patch("distsgd.own_loop.method.reuses_memory", return_value=False),
    ):
        yield


def life(method, settings):
    """Return the weights of an evaluation and of the end. In between, the training resumes from its state."""
    model, optimizer = wrapped(method, wide(), **settings)
    train(model, optimizer, 3)
    with optimizer.averaged():
        evaluated = vector(model)
    train(model, optimizer, range(3, 5))
    state = stored(optimizer.state_dict())
    model, optimizer = wrapped(method, wide(), **settings)
    optimizer.load_state_dict(state)
    train(model, optimizer, range(5, 7))
    optimizer.finish()
    return torch.stack([evaluated, vector(model)])


@pytest.mark.slow
@on_ranks(3)
def test_every_method_gets_the_bits_of_whole_vectors():
    for method, settings in CASES:
        with new_vectors():
            expected = life(method, settings)
        with small_pieces():
            assert torch.equal(life(method, settings), expected), (method, settings)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["diloco", "streaming_diloco"])
@on_ranks(6)
def test_so_do_workers_of_several_processes(method):
    settings = {"period": 2, "worker": dist.new_subgroups(2)[0]}
    with new_vectors():
        expected = life(method, settings)
    with small_pieces():
        assert torch.equal(life(method, settings), expected)


@on_ranks(3)
def test_pieces_of_several_segments_get_the_bits_of_gloos_ring():
    def start(piece):
        dist.all_reduce(piece)
        return Ready(piece)

    for length, piece in [(2_000_003, 1 << 20), (5_000_001, 2_400_007), (1000, 7)]:
        x = torch.randn(length, generator=torch.Generator().manual_seed(dist.get_rank()))
        dist.all_reduce(expected := x.clone())
        with mock.patch.object(means, "MEAN_PIECE", piece):
            assert torch.equal(means.average_in_place(x, start, members=3, processes=1), expected)


@pytest.mark.parametrize("settings", [{"method": "allreduce"}, {"method": "diloco", "period": 2}])
@on_ranks(3)
def test_elastic_pieces_get_the_same_bits(settings, tmp_path):
    model, optimizer = wrapped(model=wide(), **settings)
    expected = train(model, optimizer, 4)
    with small_pieces():
        model, optimizer = wrapped(model=wide(), elastic=tmp_path, **settings)
        assert torch.equal(train(model, optimizer, optimizer.steps(4)), expected)
        optimizer.finish()


@on_ranks(2)
def test_a_saved_state_follows_the_training_and_a_loaded_one_stays_as_it_is():
    def held(state):
        fields = state["distsgd"]["state"]["fields"]
        return torch.cat([fields["x"], fields["m"], state["distsgd"]["left_out"]["changes"]["vectors"].flatten()])

    model, optimizer = wrapped("diloco", period=2, compression="sign")
    train(model, optimizer, 3)
    state = optimizer.state_dict()  # nanoGPT keeps it, which must take no memory
    loaded, before = copy.deepcopy(state), held(state)
    train(model, optimizer, 4)
    assert torch.equal(held(state), held(optimizer.state_dict()))
    optimizer.load_state_dict(loaded)
    train(model, optimizer, 4)
    assert torch.equal(held(loaded), before)


@on_ranks(2)
def test_a_checkpoint_may_overwrite_the_mapped_file_that_was_loaded(tmp_path):
    file = tmp_path / f"{dist.get_rank()}.pt"
    settings = {"make": lambda model: torch.optim.AdamW(model.parameters()), "period": 2, "compression": "top_k"}
    train(*(first := wrapped("diloco", **settings)), 3)
    torch.save(first[1].state_dict(), file)
    model, optimizer = wrapped("diloco", **settings)
    optimizer.load_state_dict(torch.load(file, mmap=True))
    torch.save(optimizer.state_dict(), file)
    assert torch.equal(train(model, optimizer, range(3, 7)), train(*first, range(3, 7)))


@on_ranks(2)
def test_two_optimizers_go_on_from_one_state_independently():
    plain = functools.partial(wrapped, "diloco", make=lambda model: torch.optim.SGD(model.parameters(), 0.05), period=2)
    first, second = plain(), plain()
    train(*first, 3)
    second[1].load_state_dict(first[1].state_dict())
    expected = train(*first, range(3, 8))
    second[1].state_dict()
    assert torch.equal(train(*second, range(3, 8)), expected)


@on_ranks(2)
def test_parameters_that_were_converted_and_back_return_to_the_flat_vector():
    expected = train(*wrapped("diloco", period=2), 5)
    model, optimizer = wrapped("diloco", period=2)
    train(model, optimizer, 1)
    model.double().float()
    assert torch.equal(train(model, optimizer, range(1, 5)), expected)
    assert model[0].weight.data_ptr() == optimizer._participant._stepper.flat.home.data_ptr()


class SharesGradients(nn.Module):
    """Autograd gives `a`, `b` and `c` views of the gradient that also goes on to the first layer."""

    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.first = nn.Linear(6, 2000)
        self.a, self.b, self.c = (nn.Parameter(torch.randn(length)) for length in (16_000, 7000, 9000))

    def forward(self, x):
        terms = self.a.view(8, -1) + torch.cat([self.b, self.c]).view(8, -1)
        return (self.first(x) + terms).tanh().mean(1, keepdim=True)


@pytest.mark.parametrize("compression", ["random_k", "int8"])
@on_ranks(2)
def test_gradients_that_share_memory_get_their_own_compressed_means(compression):
    with new_vectors():
        expected = train(*wrapped("allreduce", SharesGradients(), compression=compression), 3)
    with small_pieces():
        assert torch.equal(train(*wrapped("allreduce", SharesGradients(), compression=compression), 3), expected)


@on_ranks(2)
def test_an_elastic_mean_does_not_overwrite_a_gradient_that_the_backward_pass_needs(tmp_path):
    expected = train(*wrapped("allreduce", SharesGradients()), 3)
    with small_pieces(), mock.patch.multiple(buckets, FIRST_BUCKET_BYTES=1, BUCKET_BYTES=1):
        model, optimizer = wrapped("allreduce", SharesGradients(), elastic=tmp_path)
        assert torch.equal(train(model, optimizer, optimizer.steps(3)), expected)
        optimizer.finish()


@on_ranks(2)
def test_a_loop_that_edits_its_weights_resumes_exactly_at_a_switch():
    def clamped(model, optimizer, steps):
        for step in steps:
            train(model, optimizer, [step])
            model[0].weight.data.clamp_(-0.1, 0.1)
        return vector(model)

    whole, resumed = (wrapped("allreduce_then_diloco", after_steps=2, then={"period": 2}) for _ in range(2))
    clamped(*whole, range(2))
    resumed[1].load_state_dict(stored(whole[1].state_dict()))
    assert torch.equal(clamped(*resumed, range(2, 5)), clamped(*whole, range(2, 5)))


class ReadsTheOldVectors(DiLoCo):
    steps_in_place = True

    def outer(self, worker, s, mean):
        start, own = s.x.clone(), vector(worker.problem.model)
        result = super().outer(worker, s, mean)
        assert torch.equal(s.x, start)
        assert torch.equal(s.inner.x, own)
        assert not torch.equal(own, mean)
        return result


class TakesAsReleased(StreamingDiLoCo):
    async def take(self, s, fragment, keep):
        await super().take(s, fragment, keep)


@on_ranks(2)
def test_a_subclass_keeps_its_vectors_and_gets_the_same_bits():
    for own, built_in in [(ReadsTheOldVectors, DiLoCo), (TakesAsReleased, StreamingDiLoCo)]:
        assert torch.equal(train(*wrapped(own(period=2)), 6), train(*wrapped(built_in(period=2)), 6))


@on_ranks(2)
def test_two_workers_swap_pieces_with_the_bits_and_bytes_of_a_ring():
    found = []
    for way in (new_vectors, small_pieces):
        with way(), mock.patch("distsgd.core.real.worker.average_pair", wraps=pair_mean.average_pair) as swap:
            model, optimizer = wrapped("local_sgd", wide(), period=2)
            found.append((train(model, optimizer, 4).tolist(), optimizer.stats()["bytes_sent"]))
        assert swap.called == (way is small_pieces)
    assert found[0] == found[1]


@on_ranks(2)
def test_two_workers_never_wait_with_a_half_made_mean():
    x, seen = torch.full([50_001], own := 1.0 + 2 * dist.get_rank()), set()

    def looking(works):
        wait_for(works)
        seen.update(x.tolist())

    with small_pieces(), mock.patch.object(pair_mean, "wait_for", looking):
        pair_mean.average_pair(x, dist.group.WORLD)
    assert (seen, {*x.tolist()}) == ({own, 2}, {2})


@on_ranks(3)
def test_a_mean_that_fails_halfway_leaves_each_weight_as_it_was_or_averaged():
    model, optimizer = wrapped("local_sgd", wide(), lambda model: torch.optim.SGD(model.parameters(), 0.0), period=2)
    train(model, optimizer, 1)
    for parameter in model.parameters():
        parameter.data.fill_(1 + 2 * dist.get_rank())
    finish, count = means.MeansInPieces._finish_oldest, iter(range(100))

    def failing(self):
        if next(count) == 3:
            raise LoopError("lost contact")
        return finish(self)

    loss_of(model, 1).backward()
    with small_pieces(), mock.patch.object(means.MeansInPieces, "_finish_oldest", failing), pytest.raises(LoopError):
        optimizer.step()
    assert {*vector(model).tolist()} == {3, 1 + 2 * dist.get_rank()}


@on_ranks(2)
def test_or_it_leaves_the_start_of_the_block():
    def failing(works):
        wait_for(works)  # the model holds the sum
        raise LoopError("lost contact")

    model, optimizer = wrapped("diloco", period=2)
    start = train(model, optimizer, 2)
    with mock.patch("distsgd.core.real.transport.wait_for", failing), pytest.raises(LoopError):
        train(model, optimizer, 2)
    assert torch.equal(vector(model), start)


@on_ranks(2)
def test_unpadded_shards_live_in_the_flat_vector_unless_a_state_dict_refers_to_them():
    for holds_state in (False, True):
        torch.manual_seed(0)
        model = fully_shard(nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 1)))
        earlier = model.state_dict() if holds_state else None
        model, optimizer = wrapped("diloco", model, period=2, worker=dist.group.WORLD)
        assert optimizer._participant._stepper.flat._addresses.count(None) == (
            4 if holds_state else 2 * dist.get_rank()
        )
        losses = [loss_of(model, 0).item()]
        train(model, optimizer, [0] * 4)
        assert loss_of(model, 0).item() < losses[0], "FSDP2 gathers the shards that the optimizer changes"
        optimizer.finish()
        assert torch.equal(*of_all(vector(model)))
        assert earlier is None or torch.equal(earlier["0.weight"].to_local(), model[0].weight.to_local())


@on_ranks(2)
def test_a_worker_that_only_sends_and_never_awaits_holds_few_messages():
    worker, x = wrapped("sgp")[1]._participant._stepper.worker, torch.ones(3)
    for _ in range(20):
        if worker.rank == 0:
            worker.exchange({1: (x,)}, [])
        else:
            worker.exchange({}, [0], like=(x,)).wait()
        assert len(worker.transport.outbox) <= MOST_UNSENT


def test_offload_is_refused_for_a_method_that_computes_with_its_state():
    with refused("offload", True):
        wrapped("noloco", offload=True)
    with refused("offload", "cpu"):
        wrapped("diloco", offload="cpu")
