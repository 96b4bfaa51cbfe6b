"""Today's code gives the stored loss curves. Another CPU may change their last digits."""

import pytest
from loss_curves import config_of, curve, lines, stored

REMEDY = "run python tests/released/loss_curves.py"


def test_every_option_has_a_curve():
    assert [*stored()] == lines(), REMEDY


@pytest.mark.parametrize("line", stored())
def test_a_run_has_its_stored_curve(line):
    found, expected = curve(config := config_of(line)), stored()[line]
    share = 1e-3 if config.optimizer["_target_"].endswith("Muon") else 1e-7  # it computes in bfloat16
    assert found.pop("corrections") == expected.pop("corrections"), REMEDY
    assert found == {key: pytest.approx(values, rel=share, abs=1e-12) for key, values in expected.items()}
