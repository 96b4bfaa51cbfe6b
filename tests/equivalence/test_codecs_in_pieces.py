"""Long vectors are encoded and sent in pieces. That changes no bit."""

import asyncio
from collections import Counter, defaultdict
from random import Random
from unittest import mock

import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from small_pieces import small_pieces

from distsgd.algorithms.compression import sparsification
from distsgd.algorithms.compression.largest import largest_places
from distsgd.algorithms.compression.quantization import BFloat16, Quantized, Sign
from distsgd.algorithms.compression.scattered import Scattered, overlapping
from distsgd.algorithms.compression.sparsification import TopK
from distsgd.algorithms.worker import Group

QUICK = settings(max_examples=25, deadline=None, derandomize=True, database=None)
CODECS = {
    "int8": Quantized(),
    "int4 with feedback": Quantized(4, 6, feedback=True),
    "bfloat16": BFloat16(feedback=True),
    "sign": Sign(),
    "sign without feedback": Sign(feedback=False),
    "top_k": TopK(0.002),
}


class Plain(Quantized):
    """A subclass gets whole vectors in `encode` and `decode`."""


class Peer:
    """Its messages leave when they are started, as on real processes."""

    progress = 0

    def __init__(self, rank, mail):
        self.rank, self.mail, self.events, self.bytes_sent = rank, mail, [], 0

    def random(self, *_):
        return Random(0)

    def exchange(self, outgoing, incoming):
        for to, payload in outgoing.items():
            self.mail[self.rank, to].put_nowait(payload)
            self.bytes_sent += sum(part.nbytes for part in payload)
        self.events.append("sent")

        async def receive():
            self.events.append("awaited")
            return {source: await self.mail[source, self.rank].get() for source in incoming}

        return receive()


def two_means(codec, xs):
    """Return the first worker, with its results and its error feedback."""

    async def work(peer):
        memory, group = {}, Group(tuple(range(len(xs))))
        found = [await codec.mean(peer, xs[peer.rank] * factor, group, memory) for factor in (1, -0.7)]
        return peer, [*found, *memory.values()]

    async def everyone():
        mail = defaultdict(asyncio.Queue)
        return (await asyncio.gather(*(work(Peer(rank, mail)) for rank in range(len(xs)))))[0]

    return asyncio.run(everyone())


@pytest.mark.slow
@QUICK
@given(st.integers(2, 7), st.integers(60_000, 70_000), st.sampled_from([4, 8]), st.sampled_from([6, 256]))
def test_the_fast_integer_phases_give_the_same_bits_for_any_float(workers, length, bits, block):
    stream, largest = torch.Generator().manual_seed(length), 2 ** (bits - 1) - 1
    sizes = 2 ** torch.randint(-155, 128, [length // 768 + 1], generator=stream).double()
    xs = torch.randn(workers, length, generator=stream).mul(largest / 2).clamp(-largest, largest)  # on a scale's limit
    xs = (xs * sizes.repeat_interleave(768)[:length]).float()
    xs[:, :768], xs[0, 1000], xs[1, 2000], xs[1, 3000], xs[:, 4000] = 0, torch.nan, -torch.nan, -torch.inf, 3.4e38
    whole, expected = two_means(Plain(bits, block), xs)
    with small_pieces(shrink=1 / 4), mock.patch.object(Quantized, "encode", None):
        fast, found = two_means(Quantized(bits, block), xs)
    torch.testing.assert_close(found, expected, rtol=0, atol=0, equal_nan=True)
    assert fast.bytes_sent == whole.bytes_sent


@pytest.mark.slow_after_first
@pytest.mark.parametrize("name", CODECS)
@settings(QUICK, max_examples=8)
@given(st.integers(2, 6), st.integers(1, 50_000), st.sampled_from([torch.float32, torch.bfloat16, torch.float64]))
def test_pieces_change_neither_means_nor_errors_nor_bytes(name, workers, length, dtype):
    xs = torch.randn(workers, length, generator=torch.Generator().manual_seed(length)).exp().sub(1).to(dtype)
    whole, expected = two_means(CODECS[name], xs)
    with small_pieces():
        pieces, found = two_means(CODECS[name], xs)
    torch.testing.assert_close(found, expected, rtol=0, atol=0)
    assert pieces.bytes_sent == whole.bytes_sent


def test_the_next_pieces_are_encoded_while_the_first_travels_but_not_all():
    with small_pieces():
        events = two_means(Quantized(), torch.ones(2, 300_000))[0].events
    assert 1 < events.index("awaited") < Counter(events)["sent"] / 8


@QUICK
@given(st.integers(1, 30_000), st.floats(0, 1), st.sampled_from([3, 1000, 10**6]), st.floats(0, 1), st.integers(0, 3))
def test_the_quick_search_finds_the_first_of_the_largest(length, kept, levels, zeros, nans):
    stream = torch.Generator().manual_seed(length)
    x = torch.randint(-levels, levels, (length,), generator=stream) * (torch.rand(length, generator=stream) > zeros)
    x, count = x.float(), max(1, round(kept * length))
    x[torch.randint(length, (min(nans, count - 1),), generator=stream)] = torch.nan
    expected = x.abs().sort(descending=True, stable=True).indices[:count].sort().values
    with small_pieces():
        assert torch.equal(largest_places(x, count), expected)


def test_torchs_choice_among_equal_entries_stays_available():
    rows = torch.randint(5, (1, 5000), generator=torch.Generator().manual_seed(0)).float()
    torchs = rows.topk(500, sorted=False).indices.sort().values.int()
    with mock.patch.object(sparsification, "LONG_ROW", 1000):
        assert torch.equal(TopK(torch_topk=True).encode(rows, Random())[1], torchs)
        assert not torch.equal(TopK().encode(rows, Random())[1], torchs)


@QUICK
@given(st.lists(st.tuples(st.integers(0, 4), st.integers(1, 4), st.booleans()), min_size=1, max_size=5), st.data())
def test_scattered_tensors_are_sliced_like_their_concatenation(shapes, data):
    tensors = [torch.randn(a, b).T if is_transposed else torch.randn(a, b) for a, b, is_transposed in shapes]
    flat, scattered = torch.cat([each.flatten() for each in tensors]), Scattered(tensors)
    place = slice(*sorted(data.draw(st.lists(st.integers(0, len(flat)), min_size=2, max_size=2))))
    assert torch.equal(scattered[place], flat[place])
    scattered[place] = flat[place] = torch.randn(len(flat[place]))
    assert torch.equal(torch.cat([each.flatten() for each in tensors]), flat)


@QUICK
@given(st.lists(st.tuples(st.integers(0, 12), st.integers(0, 5)), max_size=6))
def test_after_copying_the_overlapping_views_each_can_be_written_alone(places):
    memory = torch.zeros(20)
    views = [memory[start : start + length] for start, length in places]
    copied = overlapping(views)
    views = [each.clone() if index in copied else each for index, each in enumerate(views)]
    assert all(each.add_(1).eq(1).all() for each in views)
    assert not overlapping(memory.split(3))
