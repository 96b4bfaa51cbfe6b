"""Habits of public scripts, and usual setups with GPUs, give the right result under `distsgd join`."""

import json

import pytest
import torch
from joined_machines import script
from safetensors.torch import load_file

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
LOCAL = "--method", "local_sgd", "--set", "period=4"


def command(name, **options):
    return script(name, json.dumps(options))


def test_a_returned_machine_counts_and_saves_like_the_other_and_keeps_its_earlier_files(machines):
    with machines.slowly():
        a, b = machines.pair(command("like_diffusers", steps=240, tests="checkpoint-230"), *LOCAL)  # 10 whole epochs
        machines.until_batches(b, 15)
        b.signal_command()
        machines.until_said(b, "has joined")
    result = machines.one_result(a, b)
    assert (result["folds"][0]["steps"], result["folds"][0]["rate"]) == (240, 0)
    assert torch.load(b.folder / "epoch-0.pt") == 12
    for file in [*b.folder.glob("checkpoint-*/model.safetensors"), *b.folder.glob("scale-*.pt")]:
        assert file.read_bytes() == (a.folder / file.relative_to(b.folder)).read_bytes()
    torch.testing.assert_close(result["weights"], load_file(b.folder / "checkpoint-230/model.safetensors"))


@pytest.mark.real_python
def test_a_failure_ends_no_training_and_a_script_that_accumulates_by_hand_returns_in_phase(machines):
    with machines.slowly():
        a, b = machines.pair(command("by_hand"), *LOCAL)
        machines.until_batches(b, 18)
        (b.folder / "fails").touch()
        machines.until_said(b, "has joined")
    assert machines.one_result(a, b)["step"] == 30 * 3
    for folder in b.folder.glob("epoch-*"):
        assert torch.load(folder / "steps.pt") == torch.load(a.folder / folder.name / "steps.pt")


def test_each_fold_of_a_cross_validation_trains_and_a_trigger_reaches_all_machines(machines):
    a, b = machines.pair(command("like_diffusers", steps=24, folds=2, triggers_at=5), *LOCAL)
    first, second = machines.one_result(a, b)["folds"]
    assert first["steps"] == second["steps"] == 5 + 12  # its break only ends the first epoch
    assert first["split"] != second["split"]
    assert second["scale"] < 0.9


@pytest.mark.parametrize("flags", [("--method", "allreduce"), LOCAL], ids=["allreduce", "local"])
def test_lightning_mixes_fp16_and_bf16_drops_batches_and_spawns_workers(machines, flags):
    a, b = machines.pair(command("mixed_cards", spawns=flags == LOCAL), *flags)
    assert machines.one_result(a, b)["step"] == 12
    assert not any(word in a.output + b.output for word in ("drifted", "left out", "train on", "starts again"))


def test_lightning_spawns_workers_with_a_split_batch(machines):
    flags = "--batch", "split", "--method", "allreduce", "--set", "quotas=[1,1]"
    assert machines.one_result(*machines.pair(command("mixed_cards", spawns=True), *flags))["step"] == 24


def test_an_unseeded_frozen_layer_and_a_weight_outside_the_model_are_the_same_on_all_machines(machines):
    assert machines.one_result(*machines.pair(command("new_head"), *LOCAL))["scale"] != 1


def test_a_distributed_sampler_in_an_own_loop_gives_each_machine_other_batches(machines):
    a, b = machines.pair(command("own_sampler"))
    machines.one_result(a, b)
    assert sorted(a.samples + b.samples) == [*range(96)]


def test_a_script_that_counts_its_missed_steps_again_keeps_its_files_and_its_moving_average(machines):
    command = script("endless", '{"steps": 300, "averages": true}', is_ordinary=True)
    with machines.slowly():
        a, b = machines.pair(command, "--method", "allreduce", "--set", "total_steps=300")
        machines.until_batches(b, 18)
        b.signal_command()
        machines.until_said(b, "has joined")
    machines.one_result(a, b)
    torch.testing.assert_close(*(torch.load(each.folder / "model-15.pt") for each in (a, b)), rtol=0, atol=0)
    assert "Traceback" not in b.output
