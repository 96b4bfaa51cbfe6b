"""`distsgd join`, `status`, `stop` and `fetch` around a loop of the user's own."""

import json
import re
import shlex
import signal
import sys
from collections import Counter
from pathlib import Path

import pytest
import torch
from joined_machines import DISTSGD, SCRIPTS, TORCHRUN, script

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
SAMPLES, STEPS = 96, 240


def loop(**options):
    return script("own_loop", json.dumps(options))


@pytest.mark.gate
def test_machines_need_no_ranks_share_each_epoch_and_end_with_one_model(machines):
    a, b = machines.pair(loop(steps=36, loaders=1))
    machines.one_result(a, b)
    for epoch in range(3):
        used = [sample for each in (a, b) for batch in each.batches[12 * epoch :][:12] for sample in batch]
        assert sorted(used) == [*range(SAMPLES)]
    assert ("runs the meeting place" in a.output, "runs the meeting place" in b.output) == (True, False)


@pytest.mark.gate
def test_a_third_machine_is_added_one_is_retired_and_one_crashes_without_stopping_the_others(machines):
    with machines.slowly():
        a, b = machines.pair(command := loop(steps=400, samples=4000))
        machines.until_batches(b, 5)
        c = machines.join(command)
        machines.until_batches(c, 12)
        rows = machines.status()
        assert [(row["rank"], row["state"], row["method"]) for row in rows] == [
            (n, "training", "sparseloco") for n in range(3)
        ]
        assert all(row["loss"] > 0 and row["steps_per_s"] > 0 and row["total"] == 400 for row in rows[:2])
        assert machines.type_in("stop", "--machine", "1").returncode == 0
        assert machines.ends(b) == [0]
        c.signal_command()
        machines.until_said(c, "has joined", times=2)
        assert [row["state"] for row in machines.status()][:2] == ["training", "retired"]
    machines.one_result(a, c)
    assert len(a.batches) == 400
    assert "ENDS WITHOUT" not in a.output
    seen, order = {*a.samples, *b.samples, *c.samples}, a.samples
    assert len(seen) > 0.85 * len(a.samples + b.samples + c.samples), "they repeat too much"
    assert len({*order}) > 0.85 * len(order)


GROWING = """
import runpy, sys
from distsgd.core import choosing

def ranked(facts):  # timings must not decide a test
    local = choosing.Choice("local_sgd", period=4)
    print("chooses for", facts.total_steps, "steps")
    return [choosing.estimate(choosing.Choice() if facts.workers == 2 else local, facts)]

choosing.ranked = ranked
sys.path.insert(0, sys.argv[1])
sys.argv = sys.argv[2:]
runpy.run_path(sys.argv[0])
"""


@pytest.mark.parametrize("name", ["own_loop", "with_trainer"])
def test_auto_chooses_again_for_the_remaining_steps_when_a_machine_is_added_to_allreduce(machines, name):
    options = json.dumps({"method": "auto", "steps": 600, "samples": 4800, "arguments": {"num_train_epochs": 1}})
    flags = "--set", "total_steps=600"
    command = script(name, options, launcher=("-c", GROWING, str(SCRIPTS)))
    with machines.slowly():
        a, b = machines.pair(command, *flags)
        machines.until_said(a, "It chose allreduce")
        machines.until_batches(a, 20)
        assert "measures again" not in a.output
        c = machines.join(command, *flags)
        machines.until_said(c, "It chose local_sgd")
        b.signal_command()
        machines.until_said(b, "keeps the earlier choice")
    machines.one_result(a, b, c)
    assert a.output.count("chose for 2 machines. Now there are 3, so it measures again") == 1
    first, *_, last = map(int, re.findall(r"chooses for (\d+) steps", a.output))
    assert first == 600 > last + 16


def test_a_machine_that_saves_alone_does_not_wait_for_others_that_measure_or_count(machines):
    options = json.dumps({"method": "auto", "steps": 48, "saves_alone": True})
    command = script("own_loop", options, launcher=("-c", GROWING, str(SCRIPTS)))
    a, b = machines.pair(command, "--set", "total_steps=600")
    machines.one_result(a, b)
    assert all(f"saves its own state of step {step}," in a.output for step in (8, 16, 32))


def test_the_manuals_commands_train_the_manuals_loop(machines):
    root = Path(__file__).parents[2]
    typed = re.findall(
        r"^distsgd (join|status|stop) tcp://HOST:29500/run-1(.*)", (root / "docs/start.md").read_text(), re.MULTILINE
    )
    join, *others = ([name, *shlex.split(rest, comments=True)] for name, rest in typed)
    section = (root / "docs/own-loop.md").read_text().partition("\n## Surviving failures\n")[2]
    code = re.findall(r"```python\n(.*?)```", section, re.DOTALL)[0]
    slowly = "    __import__('time').sleep(0.25 * __import__('os').path.exists('../slow'))\n"
    flags, command = join[1 : join.index("--")], [sys.executable, join[-1]]
    with machines.slowly():
        for each in (pair := [machines.add(), machines.add()]):
            (each.folder / join[-1]).write_text(code.replace("    loss.backward()\n", f"{slowly}    loss.backward()\n"))
            machines.join(command, *flags, on=each)
        machines.until(lambda: [row["state"] for row in machines.status()] == ["training"] * 2)
        assert [machines.type_in(*words).returncode for words in others] == [0, 0]
        assert machines.ends(*pair) == [0, 0]
    for each in pair:
        machines.join(command, *flags, on=each)
    assert machines.ends(*pair) == [0, 0]
    torch.testing.assert_close(*(torch.load(each.folder / "model.pt") for each in pair), rtol=0, atol=0)
    assert float(re.findall(r"step 1000: loss (\S+)", pair[0].output)[0]) < 0.1  # an untrained model has about 0.5


def test_stop_ends_all_at_one_step_and_the_same_join_goes_on_without_repeating_a_sample(machines):
    with machines.slowly():
        a, b = machines.pair(command := loop())
        machines.until_batches(b, 6)
        fetched = machines.type_in("fetch")
        assert "has the model of step" in fetched.stdout, fetched.stderr
        stopped = machines.type_in("stop")
    assert (stopped.returncode, stopped.stdout.count("stopped"), machines.ends(a, b)) == (0, 2, [0, 0]), stopped.stderr
    assert 0 < len(a.batches) == len(b.batches) < STEPS
    assert not (a.folder / "result.pt").exists()
    for each in (a, b):
        machines.join(command, "--machines", "2", on=each)
    result = machines.one_result(a, b)["weights"]
    assert Counter(a.samples + b.samples) == dict.fromkeys(range(SAMPLES), 20)
    shapes = {key: each.shape for key, each in torch.load(machines.folder / "model.pt").items()}
    assert shapes == {key: each.shape for key, each in result.items() if not key.startswith("frozen")}


def test_the_machine_with_the_server_loses_power_and_all_end_with_one_model(machines):
    with machines.slowly():
        a, b = machines.pair(command := loop(steps=400))
        machines.until_batches(a, 6)
        a.power_off()
        machines.until_batches(b, 6)
        machines.join(command, "--machines", "2", on=a)
        machines.until_batches(a, 6)
    machines.one_result(a, b)


def test_after_all_have_lost_power_they_go_on_from_the_launchers_checkpoint(machines):
    flags = "--save-every", "0.1", "--set", "detection_s=2"
    with machines.slowly():
        a, b = machines.pair(command := loop(), *flags)
        machines.until_batches(b, 20)
        a.power_off(), b.power_off()
    for each in (a, b):
        machines.join(command, "--machines", "2", *flags, on=each)
    machines.one_result(a, b)
    assert "has its checkpoint of step" in a.output
    assert len(a.batches) < STEPS + 20


def test_a_machine_that_comes_after_the_end_gets_the_final_model_and_so_does_fetch(machines):
    server = machines.add()
    server.start(*DISTSGD, "serve", machines.place.split("/")[2])
    machines.until_said(server, "workers can meet")
    a, b = machines.pair(command := loop(steps=20))
    result = machines.one_result(a, b)["weights"]
    machines.one_result(a, late := machines.join(command))
    assert not late.batches
    assert "final model" in machines.type_in("fetch").stdout
    fetched = torch.load(machines.folder / "model.pt")
    torch.testing.assert_close(fetched, {key: result[key] for key in result if "frozen" not in key}, rtol=0, atol=0)


def test_the_warning_of_a_time_limit_lets_a_machine_save_and_leave(machines):
    with machines.slowly():
        a = machines.join(loop(), "--machines", "1")
        machines.until_batches(a, 5)
        a.process.send_signal(signal.SIGUSR1)
        assert machines.ends(a) == [128 + signal.SIGUSR1]
    machines.one_result(machines.join(loop(), on=a))
    assert "has its checkpoint of step" in a.output


def test_torchrun_on_each_machine_makes_it_one_worker_that_a_signal_lets_leave(machines):
    with machines.slowly():
        a, b = machines.pair(command := script("own_loop", json.dumps({"steps": 400}), launcher=TORCHRUN))
        machines.until_batches(b, 24)
        b.process.send_signal(signal.SIGTERM)
        assert machines.ends(b) == [128 + signal.SIGTERM]
        assert "and leaves" in b.output
        machines.join(command, on=b)
        machines.until_batches(b, 8)
    machines.one_result(a, b)
    assert sorted(sample for each in (a, b) for batch in each.batches[:12] for sample in batch) == [*range(SAMPLES)]


@pytest.mark.parametrize(
    ("options", "difference"),
    [
        ({"lr": 0.02}, "has 0.01, but machine 1 has 0.02"),
        ({"samples": 50}, "50 samples"),
        ({"method": "diloco"}, "give all machines the same --method and --set"),
    ],
)
def test_a_machine_with_other_settings_is_refused_once_and_the_first_waits_for_one_that_fits(
    machines, options, difference
):
    a = machines.join(loop(steps=20), "--machines", "2")
    odd = machines.join(loop(steps=20, **options), "--machines", "2")
    assert machines.ends(odd) == [2]
    assert difference in odd.output
    assert "starts again" not in odd.output
    machines.until_said(a, "machine 1 was refused: ")
    assert not a.batches
    machines.one_result(a, machines.join(loop(steps=20)))


def test_gossip_keeps_its_number_of_machines_and_says_so_to_a_third(machines):
    with machines.slowly():
        a, b = machines.pair(command := loop(method="sgp"))
        third = machines.join(command)
        assert machines.ends(third) == [2]
    assert "depends on the number of machines" in third.output
    machines.one_result(a, b)


def test_machines_with_their_own_data_each_use_all_of_it(machines):
    a = machines.join(loop(steps=24, samples=96), "--machines", "2", "--own-data")
    b = machines.join(loop(steps=24, samples=48, first=100), "--own-data")
    machines.one_result(a, b)
    assert (sorted(a.samples), sorted(b.samples)) == ([*range(96)], sorted(2 * [*range(100, 148)]))
