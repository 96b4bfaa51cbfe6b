"""Today's `distsgd join` continues the trainings that a release has stopped, and ends where that release did."""

import pytest
import torch
from releases import FIFTH, written_by
from stopped_joins import TRAININGS, continued

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
NAMES = [pytest.param(name, marks=[pytest.mark.gate] * (name == "own_loop")) for name in TRAININGS]


@pytest.mark.parametrize("commit", [FIFTH])
@pytest.mark.parametrize("name", NAMES)
def test_a_stopped_training_goes_on_with_the_releases_batches_and_weights(commit, name, tmp_path):
    with written_by(commit) as files:
        files.extractall(tmp_path, filter="data")
    stored = tmp_path / "joined" / name
    expected = torch.load(stored / "continued.pt")

    today = continued(name, stored, tmp_path / "today")

    assert today["batches"] == expected["batches"]  # they include those from before the stop
    assert 96 <= len(today["batches"][0]) < 96 + 8  # Accelerate takes an idle batch in each completed epoch
    if name != "auto":  # its choice depends on the machine's speed
        torch.testing.assert_close(today["result"], expected["result"], rtol=1e-4, atol=1e-5)
