"""The first machine leads the steps: added machines may be slow, late or frozen, and the result stays the script's own.

`tests/simulation/test_nobody_waits.py` checks the times, on its virtual clock.
"""

import signal
import sys

import pytest
from test_split_adapters import EXACT, FRAMEWORKS, alone, assert_own_result, command
from test_whole_job import ADAPTERS, Job, results_of, server  # noqa: F401

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
BOTH = "--machines", "2"
PACE = {"SAMPLE_S": "0.02"}
EVALUATES = "evaluates a batch"
HELD_OUT = 6  # batches
PLAIN = {"batch": 12, "accumulation": 1, "evaluates_in_order": True}  # a machine that misses the end shuffles otherwise


def freeze_for_some_steps(machines, frozen, first):
    machines.until_batches(frozen, 6)
    frozen.signal_command(signal.SIGSTOP)
    machines.until_batches(first, 9)
    frozen.signal_command(signal.SIGCONT)


@pytest.mark.parametrize("adapter", [*FRAMEWORKS, "trl", "pytorch"])
def test_a_machine_comes_late_and_freezes_and_then_the_first_is_killed(machines, adapter):
    """The samples have unequal numbers of tokens, and one layer is unused."""
    words = command(adapter, epochs=14, has_unused=True, **(PLAIN if adapter == "pytorch" else {}))
    expected = alone(machines, words)
    first = machines.join(words, *EXACT, **PACE, ALLOWANCE="0.2")  # or a rest after one miss may outlast the training
    machines.until_batches(first, 6)
    (machines.folder / "pause").touch()
    second = machines.join(words, *EXACT, **PACE)
    machines.until_said(second, "% of each step")
    enough = len(second.samples) + 90  # it must save more time than its freezing costs, or it would have to rest
    machines.until(lambda: len(second.samples) > enough)
    freeze_for_some_steps(machines, second, first)
    machines.until_batches(second, 9)
    first.signal_command()
    assert_own_result(machines, expected, first, second)
    assert "was left out" not in second.output
    assert "not exact" not in machines.outputs.lower()


def test_a_machine_that_misses_the_end_evaluates_the_final_model(machines):
    words = command("pytorch", epochs=3, **PLAIN)
    expected = alone(machines, words)
    first, second = (machines.join(words, *EXACT, *BOTH, **PACE) for _ in range(2))
    machines.until_batches(first, 12)
    second.signal_command(signal.SIGSTOP)
    machines.until((first.folder / "result.pt").exists)
    second.signal_command(signal.SIGCONT)
    assert_own_result(machines, expected, first, second)
    assert "No real step follows" in second.output


@pytest.mark.parametrize("processes", [(2, 1), (1, 2)], ids=str)
@pytest.mark.parametrize("adapter", ["trainer", "accelerate"])
def test_a_machine_of_several_processes_freezes_or_goes_on_alone(machines, adapter, processes):
    def words(count):
        return command(adapter, count, epochs=8, accumulation=4 * processes[0] // count)

    expected = alone(machines, words(processes[0]))
    first, second = (machines.join(words(count), *EXACT, *BOTH, **PACE) for count in processes)
    machines.until_said(second, "% of each step")
    freeze_for_some_steps(machines, second, first)
    assert_own_result(machines, expected, first, second)


def test_a_machine_that_only_follows_gets_the_loss_scale_and_its_overflows(machines):
    words = command("lightning", fp16=True, epochs=6)
    expected = alone(machines, words)
    first, second = (machines.join(words, *EXACT, *BOTH, **PACE) for _ in range(2))
    freeze_for_some_steps(machines, second, first)
    assert_own_result(machines, expected, first, tolerance=3e-3)
    assert machines.ends(second) == [0]


@pytest.fixture
def job(machines, server, adapter):  # noqa: F811
    job = Job(machines, server, adapter)
    job.options = {"held_out": 8 * HELD_OUT, "epochs": 6}
    return job


@pytest.mark.parametrize("adapter", ["trainer", "lightning"])
def test_the_machines_share_the_evaluations(job):
    first, second = job.join(*BOTH, sample_s=0.02), job.join(sample_s=0.02)
    job.check(first, second)
    assert max(each.output.count(EVALUATES) for each in (first, second)) < 6 * HELD_OUT


@pytest.mark.parametrize("adapter", ["lightning"])
def test_a_call_with_side_effects_is_not_shared(job):
    job.options["keeps_logits"] = True
    first, second = job.join(*BOTH, sample_s=0.02), job.join(sample_s=0.02)
    job.check(first, second)
    assert first.output.count(EVALUATES) == 6 * HELD_OUT


@pytest.mark.parametrize("adapter", ADAPTERS)
def test_a_slow_machine_does_not_repeat_the_evaluations(job):
    first, second = job.join(*BOTH, sample_s=0.02), job.join(sample_s=0.06)
    job.check(first, second)
    assert second.output.count(EVALUATES) < 5 * HELD_OUT
    assert "its own script has set others" not in second.output


@pytest.mark.parametrize("adapter", ["pytorch"])
def test_a_script_that_needs_its_whole_evaluation_gets_it_after_one_error(job):
    job.options |= {"counts_batches": True, "epochs": 10}
    first, second = job.join(*BOTH, sample_s=0.02), job.join(sample_s=0.06)
    job.check(first, second)
    assert second.output.count("it runs WHOLE EVALUATIONS") == 1


@pytest.mark.parametrize("line", ["backward", "after the step", "evaluation"])
@pytest.mark.parametrize("adapter", ["pytorch", "trainer"])
def test_the_first_machine_finishes_while_another_hangs(job, machines, line):
    flags = *BOTH, "--set", "detection_s=60"
    first, _ = job.join(*flags, sample_s=0.02), job.join(*flags, sample_s=0.02, line=line, hangs=True, after=4)
    machines.until_said(first, "the training has finished")
    assert (machines.folder / "trouble").exists()
    assert "stood still" not in first.output
    machines.until((first.folder / "out/last.pt").exists)
    expected = job.alone()
    job.assert_close(results_of(first), expected)


@pytest.mark.parametrize("adapter", ADAPTERS)
def test_stop_continue_and_an_early_end(job, machines):
    job.options |= {"epochs": 12, "logs": False, "ends_at": 6, "held_out": 8}
    pair = job.join(*BOTH, sample_s=0.03), job.join(sample_s=0.03)
    machines.until_batches(pair[1], 9)
    assert machines.type_in("stop").returncode == 0
    assert machines.ends(*pair) == [0, 0], machines.outputs
    assert not (pair[0].folder / "out/last.pt").exists()
    job.check(*(job.join(*BOTH, on=each, sample_s=0.03) for each in pair), extra="checkpoint-")


@pytest.mark.parametrize("adapter", ["pytorch", "trainer"])
def test_a_machine_with_other_features_is_refused(job, machines):
    first, second = job.join(*BOTH, sample_s=0.02), job.join(sample_s=0.02, feature_scale=1.5)
    job.check(first)
    assert machines.ends(second) == [2], machines.outputs
    assert "computes something else than the first machine" in second.output


@pytest.mark.parametrize("adapter", ["pytorch", "lightning"])
def test_an_added_machine_takes_over(job, machines):
    job.options |= {"logs": False}
    first, second = job.join(*BOTH, sample_s=0.02), job.join(sample_s=0.02)
    machines.until_batches(second, 13)
    first.process.send_signal(signal.SIGINT)
    machines.until_said(second, "TAKES OVER")
    expected = job.alone()
    assert machines.ends(second) == [0], machines.outputs
    job.assert_close(results_of(second)["out/last.pt"], expected["out/last.pt"])


@pytest.mark.parametrize("adapter", ["pytorch"])
def test_an_added_machine_takes_over_from_one_that_is_no_longer_expected(job, machines):
    job.options |= {"logs": False, "epochs": 12}
    first, second = job.join(*BOTH, sample_s=0.02), job.join(sample_s=0.02)
    machines.until_batches(second, 4)
    second.signal_command(signal.SIGSTOP)  # so it learns at once that the first has left, and that it has retired
    first.process.send_signal(signal.SIGINT)
    machines.until_said(first, "has retired")
    second.signal_command(signal.SIGCONT)
    assert machines.ends(second) == [0], machines.outputs
    assert "TAKES OVER" in second.output


HALTS_BETWEEN_STEPS = """
import os, time, torch
model = torch.nn.Linear(2, 1)
model.register_forward_pre_hook(lambda _, inputs: time.sleep(0.01 * len(inputs[0])))
optimizer = torch.optim.SGD(model.parameters(), 0.001)
loader = torch.utils.data.DataLoader(torch.ones(8000, 2), 8)
for x in loader:
    model(x).mean().backward()
    optimizer.step()
    optimizer.zero_grad()
    if os.path.exists("halt"):
        os.unlink("halt")
        time.sleep(5)
"""


def test_a_stop_reaches_a_machine_that_already_waits_for_the_next_step(machines):
    (file := machines.folder / "train.py").write_text(HALTS_BETWEEN_STEPS)
    first, second = (machines.join([sys.executable, str(file)], *EXACT, *BOTH) for _ in range(2))
    machines.until_said(second, "cuts the batches")
    (first.folder / "halt").touch()
    machines.until(lambda: not (first.folder / "halt").exists())
    stopped = machines.type_in("stop")
    assert stopped.returncode == 0, stopped.stderr + machines.outputs
    assert machines.ends(first, second) == [0, 0], machines.outputs
    assert "without saving" not in machines.outputs
    assert "has waited" not in machines.outputs
