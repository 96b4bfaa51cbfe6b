"""With a split batch, each adapter gives the result of its script alone.

The scripts clip, their samples have unequal numbers of tokens, and their epochs end with a short step and batch.
"""

import json
import re
import shlex
import signal
import subprocess
import sys

import pytest
import torch
from joined_machines import DISTSGD, SCRIPTS, TORCHRUN, script

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
SPLIT = "--machines", "1", "--batch", "split"
EXACT = *SPLIT, "--method", "allreduce"
AUTO = *SPLIT, "--method", "auto"
ANYWAY = *EXACT, "--set", "cut=true"  # even if that is not exact
ADAPTERS = {
    "trainer": ("trainer", {}),
    "trl": ("trainer", {"trl": True}),
    "accelerate": ("accelerate", {}),
    "by_hand": ("accelerate", {"by_hand": True}),
    "lightning": ("lightning", {}),
    "own_loop": ("own_loop", {"loaders": 1}),
    "pytorch": ("pytorch", {}),
}
FRAMEWORKS = "trainer", "accelerate", "lightning"


def command(adapter, processes=1, is_ordinary=False, **options):
    name, own = ADAPTERS[adapter]
    launcher = ()
    if (processes > 1 and adapter != "lightning") or options.get("needs_ddp"):
        launcher = *TORCHRUN[:-1], "--standalone", f"--nproc-per-node={processes}"
    argument = json.dumps(own | options | {"devices": processes})
    is_ordinary = is_ordinary or adapter == "trl"
    return script(f"sentences_{name}", argument, launcher=launcher, is_ordinary=is_ordinary)


def alone(machines, words):
    machine = machines.add()
    machine.start(*words)
    return machines.one_result(machine)


def assert_one_model(machines, first, second):
    assert machines.ends(first, second) == [0, 0], machines.outputs
    torch.testing.assert_close(first.result["weights"], second.result["weights"], rtol=0, atol=0)
    return first.result["weights"]


def assert_own_result(machines, expected, *joined, tolerance=2e-5):
    assert machines.ends(*joined) == [0] * len(joined), machines.outputs
    for each in joined:
        torch.testing.assert_close(
            each.result, expected, rtol=0, atol=tolerance, msg=lambda text: text + machines.outputs
        )


@pytest.mark.parametrize("adapter", ADAPTERS)
def test_a_machine_is_added_and_the_first_is_killed(machines, adapter):
    """Quotas of 7 to 5 cut one batch of each step."""
    words = command(adapter, is_ordinary=adapter == "by_hand", epochs=10, has_unused=True)
    expected = alone(machines, words)
    flags = *EXACT, "--set", "quotas=[7,5]"
    with machines.slowly():
        first = machines.join(words, *flags)
        machines.until_batches(first, 6)
        (machines.folder / "pause").touch()
        second = machines.join(words, *flags)
        machines.until_said(second, "cuts the batches")
        machines.until_batches(second, 9)
        first.signal_command()
        (machines.folder / "pause").touch()
        machines.until_said(first, "has joined")
    assert_own_result(machines, expected, first, second)
    assert "the command was killed (SIGKILL" in first.output
    assert max(len(first.samples), len(second.samples)) < 0.9 * len(machines.all[0].samples)


@pytest.mark.parametrize("adapter", [*FRAMEWORKS, "own_loop", "pytorch"])
def test_alone_it_gives_the_same_bits_with_dropout_also_after_a_stop(machines, adapter):
    words = command(adapter, epochs=5, dropout=0.3, own_model=True)
    expected = alone(machines, words)
    with machines.slowly():
        machine = machines.join(words, *SPLIT)
        machines.until_batches(machine, 28)
        assert machines.type_in("stop").returncode == 0
    assert (machines.ends(machine), (machine.folder / "result.pt").exists()) == ([0], False)
    machines.join(words, *SPLIT, on=machine)
    assert_own_result(machines, expected, machine, tolerance=0)


@pytest.mark.parametrize("adapter", FRAMEWORKS)
def test_measured_speeds_and_another_batch_size(machines, adapter):
    expected = alone(machines, command(adapter, batch=4, accumulation=3))
    flags = *EXACT, "--machines", "2"
    first = machines.join(command(adapter, batch=4, accumulation=3), *flags, SAMPLE_S="0.06")
    second = machines.join(command(adapter, batch=2, accumulation=6), *flags, SAMPLE_S="0.12")
    assert_own_result(machines, expected, first, second)
    assert max(map(len, second.batches)) == 2
    assert len(first.samples) > len(second.samples) > 20


@pytest.mark.parametrize("adapter", FRAMEWORKS)
def test_the_batches_of_an_endless_sampler_are_cut(machines, adapter):
    words = command(adapter, batch=6, accumulation=1, endless=80)
    expected = alone(machines, words)
    pair = [machines.join(words, *EXACT, "--machines", "2", "--set", "quotas=[2,1]") for _ in range(2)]
    assert_own_result(machines, expected, *pair)
    assert len(pair[1].samples) > 140
    assert "not exact" not in machines.outputs.lower()


def test_without_accumulation_a_script_sees_the_loss_of_the_whole_batch(machines):
    words = command("by_hand", batch=6, accumulation=1, keeps_losses=True)
    expected = alone(machines, words)
    pair = [machines.join(words, *EXACT, "--machines", "2", "--set", "quotas=[2,1]") for _ in range(2)]
    assert_own_result(machines, expected, *pair)
    assert len(expected["losses"]) == expected["step"]
    assert len(pair[1].samples) > 20


@pytest.mark.parametrize("adapter", [*FRAMEWORKS, "own_loop"])
def test_three_processes_beside_one(machines, adapter):
    expected = alone(machines, command(adapter, 3))
    flags = *EXACT, "--machines", "2", "--set", "quotas=[3,1]"
    pair = [machines.join(command(adapter, processes), *flags) for processes in (3, 1)]
    assert_own_result(machines, expected, *pair)
    assert len(pair[0].samples) > len(pair[1].samples) > 20


@pytest.mark.parametrize("adapter", FRAMEWORKS)
def test_in_batch_negatives_get_whole_steps(machines, adapter):
    words = command(adapter, batch=6, accumulation=1, own_model=True, is_contrastive=True, samples=72)
    pair = [machines.join(words, *AUTO, "--machines", "2", SAMPLE_S="0.08") for _ in range(2)]
    assert_one_model(machines, *pair)
    assert all("keeps each batch whole" in each.output and "WHOLE STEPS" in each.output for each in pair)
    assert sorted(len(batch) for each in pair for batch in each.batches)[:3] == [2, 4, 6]  # the parts of the proof


@pytest.mark.parametrize("adapter", ["trainer", "own_loop"])
@pytest.mark.parametrize("method", ["split_local_sgd", "step_ahead"])
def test_the_samples_of_a_killed_machine_are_made_up(machines, adapter, method):
    words = command(adapter, epochs=10, method=method, own_model=True)
    settings = "quotas=[1,1]", *("period=4", "overlap=2", "compression=int8") * (method == "split_local_sgd")
    flags = *SPLIT, "--machines", "2", "--method", method, *(f"--set={each}" for each in settings)
    with machines.slowly():
        first, second = (machines.join(words, *flags) for _ in range(2))
        machines.until_batches(second, 30)
        second.signal_command()
        (machines.folder / "pause").touch()
        machines.until_said(second, "has joined")
    assert_one_model(machines, first, second)
    assert len(first.samples) + len(second.samples) > 10 * 77
    assert "ENDS WITHOUT" not in first.output


@pytest.mark.parametrize("adapter", [*FRAMEWORKS, "own_loop"])
def test_step_ahead_comes_close_to_the_script(machines, adapter):
    """The provisional weights cause an error of second order, and at this rate the weights move by about 0.002."""
    words = command(adapter, epochs=3, method="step_ahead", rate=0.003)
    expected = alone(machines, words)["weights"]
    flags = *SPLIT, "--machines", "2", "--method", "step_ahead", "--set=quotas=[3,1]", "--set=compression=none"
    pair = [machines.join(words, *flags) for _ in range(2)]
    weights = assert_one_model(machines, *pair)
    assert "one step ahead" in pair[0].output
    torch.testing.assert_close(weights, expected, rtol=0, atol=1e-5)


@pytest.mark.parametrize("method", ["step_ahead", "split_local_sgd"])
def test_a_machine_passes_its_check_if_trainer_counts_the_steps_tokens(machines, method):
    words = command("trainer", epochs=3)
    pair = [machines.join(words, *SPLIT, "--machines", "2", "--method", method, SAMPLE_S="0.02") for _ in range(2)]
    assert_one_model(machines, *pair)
    assert len(pair[1].samples) > 77


def test_a_machine_without_work_obeys_stop_and_gets_the_final_model(machines):
    words = command("accelerate", epochs=10)
    expected = alone(machines, words)
    pair = machines.add(), machines.add()
    for times in (1, 2):
        machines.join(words, *SPLIT, "--machines", "2", on=pair[0], SAMPLE_S="0.03")
        machines.join(words, *SPLIT, on=pair[1], SAMPLE_S="1")
        machines.until_said(pair[1], "GETS NO WORK, because it is", times)
        if times == 1:
            machines.until_said(pair[0], "machine 1 gets no work, because it is")
            assert machines.type_in("stop").returncode == 0
            assert machines.ends(*pair) == [0, 0], machines.outputs
    torch.testing.assert_close(assert_one_model(machines, *pair), expected["weights"], rtol=0, atol=0)


def test_the_readmes_commands_train_the_manuals_loop(machines):
    """Only the place is given, so that all stays on loopback."""
    root = SCRIPTS.parents[2]
    typed = re.findall(r"^(?:DISTSGD_SECRET=... )?distsgd (.*)", (root / "README.md").read_text(), re.MULTILINE)
    start, join, *others = (shlex.split(each.replace("python", sys.executable), comments=True) for each in typed)
    section = (root / "docs/own-loop.md").read_text().partition("\n## Surviving failures\n")[2]
    code = re.findall(r"```python\n(.*?)```", section, re.DOTALL)[0]
    slowly = "    __import__('time').sleep(0.25 * __import__('os').path.exists('../slow'))\n"
    first, second = machines.add(), machines.add()
    for each in (first, second):
        (each.folder / "train.py").write_text(code.replace("    loss.backward()\n", f"{slowly}    loss.backward()\n"))

    def type_both(times):
        first.start(*DISTSGD, start[0], machines.place, *start[1:])
        machines.until_said(first, "this is machine", times)
        second.start(*DISTSGD, join[0], machines.place, *join[2:])
        machines.until_said(second, "machine 1 computes", times)

    with machines.slowly():
        type_both(1)
        assert [subprocess.run([*DISTSGD, *words], cwd=first.folder).returncode for words in others] == [0, 0]
        assert machines.ends(first, second) == [0, 0], machines.outputs
        type_both(2)
    assert machines.ends(first, second) == [0, 0], machines.outputs
    torch.testing.assert_close(*(torch.load(each.folder / "model.pt") for each in (first, second)), rtol=0, atol=0)


def test_a_second_and_plain_backward_is_weighted_too(machines):
    words = command("accelerate", has_second_loss=True)
    expected = alone(machines, words)
    pair = [machines.join(words, *EXACT, "--machines", "2", "--set", "quotas=[3,1]") for _ in range(2)]
    assert_own_result(machines, expected, *pair)


def test_a_script_may_drop_a_batch(machines):
    words = command("accelerate", drops_some=True)
    pair = [machines.join(words, *ANYWAY, "--machines", "2", "--set", "quotas=[1,1]") for _ in range(2)]
    assert machines.one_result(*pair)["step"] == 21
    assert "starts again" not in machines.outputs


def test_a_batch_that_is_skipped_before_the_end_of_its_step_is_named_once(machines):
    words = command("accelerate", skips_early=True)
    pair = [machines.join(words, *ANYWAY, "--machines", "2", "--set", "quotas=[3,1]") for _ in range(2)]
    machines.one_result(*pair)
    assert pair[0].output.count("has skipped its part of a batch") == 1, machines.outputs
    assert all("the training is not exact" in each.output for each in pair), machines.outputs


@pytest.mark.parametrize(
    ("habit", "warnings"), [({"skips_block": 1}, 1), ({"skips_block": 3}, 1), ({"skips_early": True}, 0)]
)
def test_one_machine_names_a_skip_only_if_it_regroups_the_batches(machines, habit, warnings):
    machine = machines.join(command("accelerate", **habit), *ANYWAY, "--machines", "1")
    assert machines.ends(machine) == [0], machines.outputs
    assert machine.output.count("has skipped its part of a batch") == warnings, machines.outputs
    assert machine.output.count("the training is not exact") == warnings, machines.outputs


@pytest.mark.parametrize(("clears", "warnings"), [("before the block", 0), ("in the block", 1)])
def test_a_script_that_clears_its_accumulated_gradients_is_warned_once(machines, clears, warnings):
    words = command("accelerate", clears=clears)
    pair = [machines.join(words, *ANYWAY, "--machines", "2", "--set", "quotas=[1,1]") for _ in range(2)]
    machines.one_result(*pair)
    for each in pair:
        assert each.output.count("Move zero_grad() after step()") == warnings, machines.outputs
        assert each.output.count("the training is not exact") == warnings, machines.outputs


@pytest.mark.parametrize("habit", [{"skips_block": 1}, {"clears": "in the block"}, {"drops_some": True}], ids=str)
def test_by_default_such_habits_keep_the_scripts_own_result(machines, habit):
    words = command("accelerate", **habit)
    expected = alone(machines, words)
    first, _ = (machines.join(words, *SPLIT, "--machines", "2", "--set", "quotas=[1,1]") for _ in range(2))
    assert_own_result(machines, expected, first)


def test_two_accumulate_blocks_for_one_batch_are_refused(machines):
    machine = machines.join(command("accelerate", has_two_blocks=True), *AUTO)
    assert machines.ends(machine) == [2], machines.outputs
    assert "enter it once for each" in machine.output


def test_a_schedule_that_counts_batches_refuses_only_the_added_machine(machines):
    words = command("accelerate", schedule_by_batch=True)
    with machines.slowly():
        first = machines.join(words, *SPLIT)
        machines.until_batches(first, 4)
        (machines.folder / "pause").touch()
        second = machines.join(words, *SPLIT)
        machines.until_said(second, "step it only if accelerator.sync_gradients")
    assert machines.ends(first, second) == [0, 2]


def test_a_script_that_takes_a_steps_batches_first_refuses_only_the_added_machine(machines):
    words = command("by_hand", gathers=True, samples=72)
    expected = alone(machines, words)
    first, second = (machines.join(words, *ANYWAY, "--machines", "2", "--set", "quotas=[1,1]") for _ in range(2))
    assert machines.ends(first, second) == [0, 2], machines.outputs
    assert "take each batch just before" in second.output
    assert "has skipped" not in first.output
    assert_own_result(machines, expected, first)


def test_grpo_keeps_its_groups_on_one_machine(machines):
    words = command("trl", grpo=True, batch=2, accumulation=2, samples=8, epochs=2)
    pair = [machines.join(words, *AUTO, "--machines", "2", "--set", "quotas=[1,1]") for _ in range(2)]
    assert_one_model(machines, *pair)
    groups = [(each.folder / "groups").read_text().splitlines() for each in pair]
    assert all(groups)
    assert sorted(groups[0] + groups[1]) == sorted(f"{[str(each)] * 4}" for each in [*range(3, 11)] * 2)


def test_an_added_machine_does_not_begin_anew_while_the_first_is_away(machines):
    words = command("own_loop", loaders=0)
    expected = alone(machines, words)
    with machines.slowly():
        first = machines.join(words, *SPLIT)
        machines.until_batches(first, 8)
        first.signal_command(signal.SIGSTOP)
        second = machines.join(words, "--set", "detection_s=1")
        machines.until_said(second, "has no checkpoint, so it waits")
        assert not second.batches
        first.signal_command(signal.SIGCONT)
    assert_own_result(machines, expected, first)
