"""What ordinary scripts for Accelerate do between their epochs works under `distsgd join`."""

import json

import pytest
from joined_machines import script

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
LOCAL = "--method", "local_sgd", "--set", "period=5"
BATCHES = 12  # of each machine in an epoch


def command(**options):
    return script("plain_epochs", json.dumps(options))


def test_after_a_stop_the_completed_epochs_print_their_loss_and_keep_their_checkpoints(machines):
    with machines.slowly():
        a, b = machines.pair(command(), *LOCAL)
        machines.until_said(a, "epoch 2 begins")
        assert machines.type_in("stop").returncode == 0
    assert machines.ends(a, b) == [0, 0]
    saved = (file := a.folder / "epoch-0/model.safetensors").read_bytes()
    for each in (a, b):
        machines.join(command(), *LOCAL, on=each)
    weights = machines.one_result(a, b)["weights"]
    assert file.read_bytes() == saved
    assert "starts again" not in a.output + b.output
    machines.place += "-unbroken"
    assert weights["layers.0.bias"].equal(
        machines.one_result(*machines.pair(command(), *LOCAL))["weights"]["layers.0.bias"]
    )


def test_an_error_that_the_script_catches_does_not_finish_the_training(machines):
    a, b = machines.pair(command(fails_after=1), *LOCAL)
    assert machines.one_result(a, b)["steps"] == 6 * BATCHES
    assert all("starts again" in each.output for each in (a, b))


def test_an_edit_of_the_mean_model_stays(machines):
    a, b = machines.pair(command(clamps=0.125), *LOCAL)
    assert machines.one_result(a, b)["weights"]["layers.0.weight"].abs().max() == 0.125
    assert all(f"epoch {epoch} begins with 0.125" in each.output for each in (a, b) for epoch in range(1, 6))


def test_a_stream_with_accumulation_ends_its_epochs_at_the_same_step_on_all_machines(machines):
    a, b = machines.pair(command(streams=True, samples=40, accumulation=2), *LOCAL)
    assert machines.one_result(a, b)["steps"] == 6 * 3


def test_a_script_that_accumulates_by_itself_resumes_at_its_batch(machines):
    a, b = machines.pair(command(steps_every=2, epochs=3), *LOCAL)
    machines.one_result(a, b)
    machines.place += "-resumed"
    for each in (a, b):
        machines.join(command(steps_every=2, resumes_at=3), "--machines", "2", *LOCAL, on=each)
    machines.one_result(a, b)
    assert len(a.batches) == len(b.batches) == 6 * BATCHES


def test_an_optimizer_that_was_not_prepared_is_refused(machines):
    a = machines.join(command(steps_another=True), "--machines", "1", *LOCAL)
    assert machines.ends(a) == [2]
    assert "only one can train" in a.output
