"""Compression and DeMo on 16-bit and complex vectors, and on models with empty parameters."""

import asyncio
from collections import defaultdict
from random import Random

import pytest
import torch
from harness import relative
from refusals import refused

from distsgd.algorithms.compression.power_sgd import PowerSGD
from distsgd.algorithms.compression.quantization import BFloat16, Quantized, Sign
from distsgd.algorithms.compression.sparse_2bit import Sparse2Bit
from distsgd.algorithms.compression.sparsification import RandomK, TopK
from distsgd.algorithms.decoupled_momentum import DeMo
from distsgd.algorithms.worker import Group
from distsgd.core.layers import Layer, placed
from distsgd.core.member import Member

WAYS = {
    "bfloat16": BFloat16(),
    "int8": Quantized(8),
    "int4": Quantized(4, feedback=True),
    "sign": Sign(),
    "top_k": TopK(),
    "random_k": RandomK(),
    "sparse_2bit": Sparse2Bit(4),
    "power_sgd": PowerSGD(2),
}
SHAPES, LENGTH = [(24, 32), (24,)], 24 * 33
each_way = pytest.mark.parametrize("name", WAYS)


class Peer:
    """One of two workers. It adds in the type of the message, as gloo does."""

    everyone, progress, all_gather = Group((0, 1)), 0, Member.all_gather

    def __init__(self, rank, mail, shapes):
        self.rank, self.mail, self.bytes_sent = rank, mail, 0
        self.layers = placed(Layer("", torch.Size(shape), embeds=False) for shape in shapes)

    def random(self, _, *keys):
        return Random(sum(keys))

    async def exchange(self, outgoing, incoming):
        [(to, payload)] = outgoing.items()
        self.bytes_sent += sum(part.nbytes for part in payload)
        self.mail[to].put_nowait(payload)
        return {to: await self.mail[self.rank].get()}

    async def all_reduce(self, x, group):
        [(other,)] = (await self.exchange({1 - self.rank: (x,)}, [])).values()
        return (x + other) / 2


def on_both(work, shapes=SHAPES):
    async def both():
        mail = defaultdict(asyncio.Queue)
        peers = [Peer(rank, mail, shapes) for rank in range(2)]
        first, second = await asyncio.gather(*map(work, peers))
        torch.testing.assert_close(first, second, rtol=0, atol=0, equal_nan=True)
        return first, peers[0].bytes_sent

    return asyncio.run(both())


def means(name, vectors, steps=1, shapes=SHAPES):
    async def work(peer):
        memory, found = {}, []
        for peer.progress in range(steps):
            found.append(await WAYS[name].mean(peer, vectors[peer.rank], peer.everyone, memory))
        return torch.stack(found)

    return on_both(work, shapes)


def drawn(dtype=torch.float32):
    return torch.randn(2, LENGTH, dtype=dtype, generator=torch.Generator().manual_seed(0))


@pytest.mark.slow_after_first
@each_way
@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
@pytest.mark.parametrize("scale", [1e-5, 1.0, 300.0])
def test_16_bits_are_compressed_as_well_as_32(name, dtype, scale):
    x = (scale * drawn()).to(dtype)
    (short, short_bytes), (long, long_bytes) = means(name, x, 8), means(name, x.float(), 8)
    exact = x.double().mean(0)
    assert short.dtype == dtype
    assert relative(short.double().mean(0), exact) < 1.1 * relative(long.double().mean(0), exact) + 0.01
    assert short_bytes <= long_bytes


@pytest.mark.parametrize("name", [name for name in WAYS if name != "random_k"])  # it uses a plain all-reduce
def test_the_largest_float16_does_not_overflow_and_infinity_is_not_hidden(name):
    x = (drawn().sign() * torch.finfo(torch.float16).max).half()
    assert means(name, x, 4)[0].isfinite().all()
    x[0, 5] = torch.inf
    assert not means(name, x)[0].isfinite().all()


@each_way
def test_complex_vectors_are_compressed_as_well_as_real_ones(name):
    real, complex_ = (relative(means(name, x, 40)[0].mean(0), x.mean(0)) for x in (drawn(), drawn(torch.complex64)))
    assert complex_ < 1.3 * real


def test_power_sgd_returns_a_complex_matrix_of_low_rank_exactly():
    x = drawn(torch.complex128)
    x[:, : 24 * 32] = torch.outer(x[0, :24], x[1, :32]).flatten()
    assert relative(means("power_sgd", x)[0][0], x.mean(0)) < 1e-12


def demo(vectors, steps=1, shapes=SHAPES):
    async def work(peer):
        M = None
        for _ in range(steps):
            M, mean = await DeMo().synchronised(peer, vectors[peer.rank], M)
        return mean

    return on_both(work, shapes)[0]


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
def test_demo_keeps_the_momentum_of_a_16_bit_model_precise(dtype):
    x = (1e4 * drawn()).to(dtype)
    assert relative(demo(x, 30), demo(x.float(), 30)) < 0.01


def test_demo_refuses_complex_parameters():
    with refused("algorithm", "decoupled_momentum", mentions="complex"):
        DeMo().begin(None, drawn(torch.complex64)[0])


def test_empty_parameters_change_nothing():
    x, shapes = drawn(), [(0,), SHAPES[0], (0, 5), (5, 0), SHAPES[1]]
    assert torch.equal(means("power_sgd", x, 2, shapes)[0], means("power_sgd", x, 2)[0])
    assert torch.equal(demo(x, 2, shapes), demo(x, 2))
    for way in (PowerSGD(), DeMo()):
        assert way.share_by_shape(Peer(0, {}, shapes).layers) == way.share_by_shape(Peer(0, {}, SHAPES).layers)
