"""A split batch gives the script's own result with streams, FSDP2, fp16, a bucket, and the script's own resuming."""

import json

import pytest
import torch
from buckets import *  # noqa: F403
from joined_machines import TORCHRUN, script
from test_split_adapters import EXACT, alone, assert_own_result, command

from distsgd.core.meeting.bucket import Bucket

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
FLAGS = *EXACT, "--machines", "2", "--set", "quotas=[2,1]"
ARGUMENTS = {"max_steps": 14, "gradient_accumulation_steps": 3, "optim": "sgd", "learning_rate": 0.3}


def trainer(launcher=(), **options):
    arguments = ARGUMENTS | {"save_total_limit": 9}
    return script("with_trainer", json.dumps({"arguments": arguments} | options), launcher=launcher)


def assert_pair_is_like_alone(machines, words, **tolerance):
    expected = alone(machines, words)
    pair = [machines.join(words, *FLAGS) for _ in range(2)]
    assert_own_result(machines, expected, *pair, **tolerance)
    assert len(pair[0].samples) > len(pair[1].samples) > 20
    return expected, pair


def test_a_stream(machines):
    assert_pair_is_like_alone(machines, trainer(streams=True))


def test_fsdp2(machines):
    assert_pair_is_like_alone(machines, trainer([*TORCHRUN, "--standalone"], shards=True))


def test_fp16_with_overflows(machines):
    expected, _ = assert_pair_is_like_alone(machines, command("lightning", fp16=True), tolerance=3e-3)
    assert expected["scale"] == 2.0**10


def test_a_bucket(machines, url):
    machines.place = url
    words = command("own_loop", is_ordinary=True, loaders=0, epochs=2)  # a bucket needs an optional package
    assert_pair_is_like_alone(machines, words)


def test_a_bucket_outlasts_all_machines_and_their_disks(machines, url):
    machines.place = url
    words = command("own_loop", is_ordinary=True, loaders=0, epochs=6)
    expected = alone(machines, words)
    flags = *EXACT, "--save-every", "1"
    with machines.slowly():
        lost = machines.join(words, *flags)
        machines.until(lambda: any(name.endswith(".complete") for name in Bucket(url, "PLACE").sizes("saved")))
        lost.power_off()
    new = machines.join(words, *flags)
    assert_own_result(machines, expected, new)
    assert "has its checkpoint of step" in new.output


def test_trainer_resumes_from_its_own_checkpoint_under_a_new_name(machines):
    expected, pair = assert_pair_is_like_alone(machines, trainer(saves_at=10))
    machines.place += "-resumed"
    for each in pair:
        (each.folder / "batches").unlink()
        machines.join(trainer(resumes=10), *FLAGS, on=each)
    assert_own_result(machines, expected, *pair)
    assert len(pair[0].samples + pair[1].samples) == 4 * 12 + 4  # both compute one batch, for the check


@pytest.mark.parametrize("name", ["with_lightning", "with_accelerate"])
def test_a_pair_resumes_from_its_own_folders_of_shards_under_a_new_name(machines, name):
    def words(**more):
        options = {"is_sharded": True, "epochs": 2, "accumulation": 1, "arguments": {"max_epochs": 2}}
        return script(name, json.dumps(options | more), launcher=[*TORCHRUN, "--standalone"])

    pair = [machines.join(words(saves_at=7), *FLAGS) for _ in range(2)]
    unbroken = machines.one_result(*pair)
    machines.place += "-resumed"
    for each in pair:
        machines.join(words(resumes=7), *FLAGS, on=each)
    torch.testing.assert_close(machines.one_result(*pair), unbroken)
    assert [each.output.count("has finished at step 24 of 24") for each in pair] == [2, 2]
    assert "from step 7" in pair[0].output


@pytest.mark.parametrize(("kind", "tolerance"), [("DataParallel", 2e-5), ("class weights", 2e-3)])
def test_trainer_cuts_its_batches_right_as_on_gpus(machines, kind, tolerance):
    expected = alone(machines, words := script("trainer_on_gpus", kind))
    assert_own_result(machines, expected, *(machines.join(words, *FLAGS) for _ in range(2)), tolerance=tolerance)
    assert "cuts the batches of 12 samples" in machines.all[1].output
