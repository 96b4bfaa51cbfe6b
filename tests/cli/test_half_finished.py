"""A training that has begun without distsgd continues with it, from the script's own checkpoint."""

import json
import shutil

import pytest
import torch
from joined_machines import script
from test_split_adapters import EXACT, alone, assert_one_model, assert_own_result

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
PAIR = *EXACT, "--machines", "2", "--set", "quotas=[1,1]"


def command(name, **options):
    return script(name, json.dumps(options))


def with_checkpoint(machines, name):
    """Add a machine that has this file or folder of the first."""
    machine = machines.add()
    source = machines.all[0].folder / name
    copy = shutil.copytree if source.is_dir() else shutil.copy
    copy(source, machine.folder / name)
    return machine


def resumed_alone(machines, name, words):
    machine = with_checkpoint(machines, name)
    machine.start(*words)
    return machines.one_result(machine)


def test_lightning_with_max_steps_resumes_from_the_end_of_an_epoch(machines):
    alone(machines, command("lightning_by_steps", steps=12))
    words = command("lightning_by_steps", steps=20, checkpoint="own.ckpt")
    expected = resumed_alone(machines, "own.ckpt", words)
    pair = [machines.join(words, *PAIR, on=with_checkpoint(machines, "own.ckpt")) for _ in range(2)]
    assert_own_result(machines, expected, *pair)


@pytest.mark.parametrize("is_late", [False, True])
def test_a_plain_script_is_refused_until_it_has_the_checkpoint_too(machines, is_late):
    """Only the weights are compared. If a member is refused, the other repeats a step, which its script counts."""
    alone(machines, command("with_pytorch", epochs=20, ends_at=48))
    words = command("with_pytorch", epochs=20, keeps_checkpoint=True, own_order=True)
    expected = resumed_alone(machines, "own.pt", words)
    flags = *PAIR, "--machines", "1" if is_late else "2"
    with machines.slowly():
        first = machines.join(words, *flags, on=with_checkpoint(machines, "own.pt"))
        machines.until_batches(first, 6 * is_late)
        second = machines.join(words, *flags)
        assert machines.ends(second) == [2], machines.outputs
        assert "give all machines the same checkpoint" in second.output
        shutil.copy(machines.all[0].folder / "own.pt", second.folder)
        machines.join(words, *flags, on=second)
        machines.until_said(second, "has joined")
    torch.testing.assert_close(assert_one_model(machines, first, second), expected["weights"], rtol=0, atol=2e-5)


def test_the_step_counter_of_accelerate_keeps_its_head_start_after_a_stop(machines):
    alone(machines, command("counts_on", epochs=1))
    words = command("counts_on", epochs=4, resumes=True)
    expected = resumed_alone(machines, "own", words)
    with machines.slowly():
        machine = machines.join(words, *EXACT, on=with_checkpoint(machines, "own"))
        machines.until_batches(machine, 5)
        assert (machines.type_in("stop").returncode, machines.ends(machine)) == (0, [0])
    machines.join(words, *EXACT, on=machine)
    assert_own_result(machines, expected, machine)
    assert machine.result["step"] == 4 * 24
