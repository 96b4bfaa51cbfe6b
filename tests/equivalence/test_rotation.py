"""The rotated compression: its size, its error, and its independence of pieces."""

from random import Random

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from distsgd.algorithms.compression.rotation import BLOCK, INTERVALS, Rotated
from distsgd.errors import ConfigError

NORMAL_ERRORS = {2: 0.119, 3: 0.0374, 4: 0.0115, 8: 0.00009}  # of the best uniform quantizer (Max, 1960)
BITS = st.sampled_from([*INTERVALS])


def decoded(encoding, rows, seed=0):
    return encoding.decode(encoding.encode(rows, Random(seed)), rows, Random(seed))


def heavy_tailed(*shape, seed=0):
    generator = torch.Generator().manual_seed(seed)
    return torch.randn(shape, generator=generator) * torch.randn(shape, generator=generator).exp()


@pytest.mark.parametrize("bits", INTERVALS)
@pytest.mark.parametrize("size", [1e-25, 1.0, 1e25])
def test_unequal_values_of_any_size_get_the_error_of_normal_ones(bits, size):
    rows = heavy_tailed(2, 400 * BLOCK)
    error = (decoded(Rotated(bits), rows * size) / size - rows).square().sum() / rows.square().sum()
    assert 0.7 < error / NORMAL_ERRORS[bits] < 1.1


@given(BITS, st.integers(1, 5))
def test_a_message_has_the_stated_size(bits, blocks):
    rows = heavy_tailed(3, blocks * BLOCK)
    assert sum(each.nbytes for each in Rotated(bits).encode(rows, Random(0))) == Rotated(bits).share * rows.nbytes


@given(BITS, st.integers(1, 6), st.integers(1, 300), st.integers(0, 100))
def test_pieces_have_the_bits_of_the_whole(bits, blocks, rest, seed):
    encoding = Rotated(bits)
    border = blocks * BLOCK
    rows = heavy_tailed(2, border + rest, seed=seed)
    whole = decoded(encoding, rows, seed)
    sent = encoding.encode(rows, Random(seed))
    for piece in (slice(0, border), slice(border, border + rest)):
        assert torch.equal(decoded(encoding, rows[:, piece], seed), whole[:, piece])
        assert torch.equal(encoding.decode(encoding.part(sent, piece), rows[:, piece], Random(seed)), whole[:, piece])


@pytest.mark.parametrize("bits", INTERVALS)
def test_a_block_of_zeros_stays_zero_and_nan_stays_in_its_block(bits):
    rows = heavy_tailed(1, 3 * BLOCK)
    rows[:, :BLOCK] = 0
    rows[0, -1] = torch.nan
    zeros, usual, spoiled = decoded(Rotated(bits), rows)[0].split(BLOCK)
    assert not zeros.any()
    assert usual.isfinite().all()
    assert spoiled.isnan().all()


@pytest.mark.parametrize("bits", [1, 5, 16, "four", None])
def test_other_bits_are_refused(bits):
    with pytest.raises(ConfigError, match=r"compression\.bits.*must be 2, 3, 4 or 8"):
        Rotated(bits)
