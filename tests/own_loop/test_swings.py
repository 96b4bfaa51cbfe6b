"""The check for overshooting tells a swing from noise, however few directions the gradients have."""

import pytest
import torch

from distsgd.split_batch.lockstep.swings import Swings


def is_noticed(directions, swing, steps):
    """Each of two machines' gradients is new noise, minus `swing` times its last one."""
    swings = Swings()
    sketches = torch.zeros(2, directions)
    for noise in torch.randn(steps, 2, directions, generator=torch.Generator().manual_seed(0)):
        sketches = noise - swing * sketches
        swings.note(dict(enumerate(sketches.tolist())))
    return swings.were_too_large


@pytest.mark.parametrize("directions", [2, 4, 16, 61])
def test_noise_is_no_swing(directions):
    assert not is_noticed(directions, 0.0, 10_000)


@pytest.mark.parametrize("directions", [1, 2, 4, 16, 61])
def test_a_strong_swing_is_noticed_soon(directions):
    assert is_noticed(directions, 0.95, 50)
