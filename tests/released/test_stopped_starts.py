"""Today's `distsgd start` finds the trainings that a release has stopped, and ends where that release did."""

import pytest
import torch
from releases import SIXTH, written_by
from stopped_starts import TRAININGS, continued

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
NAMES = [pytest.param(name, marks=[pytest.mark.gate] * (name == "pytorch")) for name in TRAININGS]


@pytest.mark.parametrize("commit", [SIXTH])
@pytest.mark.parametrize("name", NAMES)
def test_a_stopped_training_goes_on_with_the_releases_batches_and_weights(commit, name, tmp_path):
    with written_by(commit) as files:
        files.extractall(tmp_path, filter="data")
    stored = tmp_path / "started" / name
    expected = torch.load(stored / "continued.pt")

    today = continued(name, stored, tmp_path / "today")

    if name != "auto":  # its choices depend on the machine's speed
        assert today["batches"] == expected["batches"]  # they include those from before the stop
        torch.testing.assert_close(today["weights"], expected["weights"], rtol=1e-4, atol=1e-5)
