"""One table: each adapter meets each event under a split batch. A new adapter is one more row of `ADAPTERS`.

In every cell, the first machine's output folder and the calls to a tracker must be those of the script alone.
"""

import csv
import json
import signal
import sys
import textwrap
from functools import partial

import pytest
import safetensors.torch
import torch
from environments import LIGHTNING, TRAINER, python_with
from joined_machines import DISTSGD, SCRIPTS
from loopback_hub import serving

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
ADAPTERS = {  # the script, its packages and its options
    "pytorch": ("job_loop", (), {}),
    "accelerate": ("job_loop", ("accelerate",), {"accelerates": True}),
    "trainer": ("job_trainer", TRAINER, {}),
    "lightning": ("job_lightning", LIGHTNING, {}),
}
LINES = "reading", "forward", "backward", "after the step", "evaluation", "report"
FLAGS = "--batch", "split", "--method", "allreduce"
PAIR = "--machines", "2", "--set", "quotas=[1,1]"
SMALL = """
import json, os, time, torch, urllib.request
os.makedirs("out", exist_ok=True)
def training():
    torch.manual_seed(0)
    model = torch.nn.Linear(2, 1)
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    data = torch.utils.data.DataLoader(torch.randn(12, 2), 4)
    def train_epoch():
        for x in data:
            print([], file=open("batches", "a"))
            time.sleep(0.2 * os.path.exists("../slow"))
            optimizer.zero_grad()
            model(x).square().mean().backward()
            optimizer.step()
        return model.bias.item()
    return (train_epoch() for _ in range(8))
"""
OF_STATE = "epoch", "step", "loss", "eval_loss", "learning_rate"


def content_of(file):
    """Return a result's numbers. Other files, such as the states of random generators, need only exist."""
    if file.suffix == ".csv":
        rows = [*csv.reader(file.read_text().splitlines())]
        return [[float(each or 0) for each in row] for row in rows if row[0] != "epoch"]
    if file.name == "trainer_state.json":
        state = json.loads(file.read_text())
        return [state["best_metric"], [{key: each.get(key, 0) for key in OF_STATE} for each in state["log_history"]]]
    if file.suffix == ".safetensors":
        return safetensors.torch.load_file(file)
    if file.suffix == ".ckpt":
        return torch.load(file, weights_only=False)["state_dict"]
    return torch.load(file) if file.name in ("best.pt", "last.pt") else []


def results_of(machine):
    """Trainer's checkpoints also hold the state of the method."""
    files = [each for each in (machine.folder / "out").rglob("*") if not each.name.startswith("distsgd_rank")]
    return {str(each.relative_to(machine.folder)): content_of(each) for each in files}


class Job:
    """One adapter's script, alone and under `distsgd join`."""

    def __init__(self, machines, server, adapter):
        self.machines = machines
        self.server = server
        self.adapter = adapter
        self.options = {}

    def command(self, tracker):
        name, packages, options = ADAPTERS[self.adapter]
        options = options | self.options | {"tracker": f"{self.server.url}/{tracker}"}
        return [python_with(*packages), str(SCRIPTS / f"{name}.py"), json.dumps(options)]

    def join(self, *flags, on=None, **only_here):
        return self.machines.join(self.command("together"), *FLAGS, *flags, on=on, ONLY_HERE=json.dumps(only_here))

    def calls(self, tracker):
        return [json.loads(body) for path, body in self.server.calls if path == f"/{tracker}"]

    def alone(self):
        (machine := self.machines.add()).start(*self.command("alone"))
        assert self.machines.ends(machine) == [0], machine.output
        return results_of(machine)

    def assert_close(self, found, expected):
        torch.testing.assert_close(found, expected, rtol=0, atol=2e-4, msg=lambda text: text + self.machines.outputs)

    def check(self, first, *with_final_model, extra=""):
        expected = self.alone()
        assert self.machines.ends(first, *with_final_model) == [0] * (1 + len(with_final_model)), self.machines.outputs
        found = {
            name: each for name, each in results_of(first).items() if name in expected or not extra or extra not in name
        }
        self.assert_close(found, expected)
        self.assert_close(self.calls("together"), self.calls("alone"))
        for each in with_final_model:
            self.assert_close(results_of(each)["out/last.pt"], expected["out/last.pt"])


def nothing(job, machines):
    first, second = job.join(*PAIR), job.join(*PAIR)
    job.check(first, second)
    assert len(second.samples) > 100
    assert "not exact" not in machines.outputs.lower()


def a_shared_folder(job, machines):
    first = job.join(*PAIR)
    second = machines.add()
    second.working_folder = first.folder
    job.join(*PAIR, on=second, passes=str(second.folder / "batches"))
    assert machines.ends(second) == [0], machines.outputs
    job.check(first)
    assert len(second.samples) > 100


def a_useless_machine_in_the_same_folder(job, machines):
    job.options = {"epochs": 70}  # nobody waits while the second machine times itself, and proves the cutting
    first = job.join("--machines", "2", sample_s=0.01)
    second = machines.add()
    second.working_folder = first.folder
    job.join(on=second, sample_s=0.3)
    assert machines.ends(second) == [0], machines.outputs
    job.check(first)
    assert "GETS NO WORK" in second.output


def a_much_faster_machine(job, machines):
    first, second = job.join("--machines", "2", sample_s=0.03), job.join()
    job.check(first, second)
    assert len(second.samples) > 50
    assert "machine 0 GETS NO WORK" not in first.output


def a_stop(job, machines):
    """Under Lightning, a logger begins a new version at each start, as it does without distsgd."""
    job.options = {"epochs": 12, "logs": False}
    with machines.slowly():
        first = job.join("--machines", "1")
        machines.until_batches(first, 20)
        assert machines.type_in("stop").returncode == 0
    assert machines.ends(first) == [0]
    assert not (first.folder / "out/last.pt").exists()
    job.check(job.join(on=first), extra="checkpoint-")


def an_early_end(job, machines):
    first, second = job.join(*PAIR), job.join(*PAIR, ends_at=1)
    job.check(first)
    is_told = job.adapter in ("trainer", "lightning")  # so it trains on
    assert machines.ends(second) == [0 if is_told else 2], machines.outputs
    assert is_told or "the first machine trains on" in second.output


def an_early_end_of_the_first(job, machines):
    job.options = {"ends_at": 1}
    job.check(job.join(*PAIR), job.join(*PAIR, ends_at=None))


def other_results(job, machines, **only_here):
    first, second = job.join(*PAIR), job.join(*PAIR, **only_here)
    job.check(first)
    assert machines.ends(second) == [2], machines.outputs
    assert "computes something else than the first machine: on the same samples" in second.output


def a_restart_of_the_first(job, machines):
    job.options = {"logs": False}
    first, second = job.join(*PAIR, line="forward"), job.join(*PAIR)
    job.check(first, second)
    assert "TAKES OVER" not in second.output


def a_lost_first(job, machines):
    job.options = {"epochs": 8, "logs": False}
    with machines.slowly():
        first, second = job.join(*PAIR), job.join(*PAIR)
        machines.until_batches(first, 13)
        first.process.send_signal(signal.SIGINT)
        machines.until_said(second, "TAKES OVER")
    job.check(second, extra="checkpoint-")
    assert "so machine 1 has the script's files of steps" in second.output


def an_error(job, machines, line):
    first, second = job.join(*PAIR), job.join(*PAIR, line=line)
    job.check(first, second)
    assert "RuntimeError: the card has run out of memory" in second.output


def a_hang(job, machines, line):
    flags = *PAIR, "--set", "detection_s=3"
    first, second = job.join(*flags), job.join(*flags, line=line, hangs=True)
    job.check(first, second)
    assert "leaves out machine 1, whose script has stood still" in first.output
    assert "time.sleep(3600" in second.output


EVENTS = {
    **{each.__name__: each for each in (nothing, a_shared_folder, a_useless_machine_in_the_same_folder, a_stop)},
    **{each.__name__: each for each in (a_much_faster_machine, an_early_end, an_early_end_of_the_first)},
    **{each.__name__: each for each in (a_restart_of_the_first, a_lost_first)},
    "other_features": partial(other_results, feature_scale=1.5),
    "another_loss": partial(other_results, smoothing=0.1),
    **{f"{each.__name__} in {line}": partial(each, line=line) for each in (an_error, a_hang) for line in LINES},
}


@pytest.fixture
def server():
    with serving() as server:
        yield server


@pytest.mark.parametrize("event", EVENTS)
@pytest.mark.parametrize("adapter", ADAPTERS)
def test_cell(machines, server, adapter, event):
    EVENTS[event](Job(machines, server, adapter), machines)


@pytest.fixture
def plain(machines, server):
    return Job(machines, server, "pytorch")


def test_only_the_first_machine_sets_the_rates(plain):
    plain.options = {"lowers_rate_at": 2}
    first, second = plain.join(*PAIR), plain.join(*PAIR, lowers_rate_at=0)
    plain.check(first, second)
    assert second.output.count("takes the learning rates of the first machine") == 1


def test_a_machine_that_clips_in_another_way_never_adds_its_gradient(plain, machines):
    first, second = plain.join(*PAIR), plain.join(*PAIR, clips=0.1)
    plain.check(first)
    assert "its weights have moved away" in second.output


@pytest.mark.parametrize("adapter", ["pytorch", "trainer"])
def test_dropout_and_bf16_pass_the_check(machines, server, adapter):
    job = Job(machines, server, adapter)
    job.options = {"dropout": 0.5}
    first, second = job.join(*PAIR), job.join(*PAIR, bf16=True)
    assert machines.ends(first, second) == [0, 0], machines.outputs
    assert [*map(len, second.batches)].count(8) <= 2


def test_stop_removes_a_machine_that_hangs(plain, machines):
    flags = *PAIR, "--set", "detection_s=60"
    first, second = plain.join(*flags), plain.join(*flags, line="forward", hangs=True)
    machines.until((machines.folder / "trouble").exists)
    assert machines.type_in("stop", "--machine", "1").returncode == 0
    plain.check(first)
    assert "has retired without saving" in second.output


def test_an_added_machine_may_have_its_own_files_and_uploads(plain, machines):
    first, second = plain.join(*PAIR), plain.join(*PAIR, "--own-files")
    assert machines.ends(first, second) == [0, 0], machines.outputs
    plain.assert_close(results_of(second), plain.alone())
    plain.assert_close(sorted(plain.calls("together")), sorted(2 * plain.calls("alone")))


def test_a_continued_training_names_a_jump_of_its_loss(plain, machines):
    plain.options = {"epochs": 30}
    with machines.slowly():
        first = plain.join("--machines", "1")
        machines.until_batches(first, 30)
        assert machines.type_in("stop").returncode == 0
    machines.ends(first)
    assert machines.ends(plain.join(on=first, feature_scale=-1)) == [0], first.output
    assert "THE LOSS HAS JUMPED" in first.output


def stopped_and_continued(machines, code, at_batch):
    """Return the machine, and one on which the script has run alone."""
    (file := machines.folder / "train.py").write_text(SMALL + textwrap.dedent(code))
    words = python_with(), str(file)
    with machines.slowly():
        first = machines.join(words, *FLAGS, "--machines", "1")
        machines.until_batches(first, at_batch)
        machines.stop_at_once(first)
    machines.ends(first)
    (alone := machines.add()).start(*words)
    assert machines.ends(alone, machines.join(words, *FLAGS, on=first)) == [0, 0], machines.outputs
    return first, alone


def test_an_added_machine_saves_into_a_folder_that_only_the_first_has_made(machines):
    """So it is if a script makes the folder for its best checkpoint, in an evaluation that this machine has missed."""
    code = """
        *_, bias = training()
        if "IS_FIRST" in os.environ:
            os.makedirs("out/best")
        torch.save(bias, "out/best/last.pt")
    """
    (file := machines.folder / "train.py").write_text(SMALL + textwrap.dedent(code))
    words = python_with(), str(file)
    pair = machines.join(words, *FLAGS, *PAIR, IS_FIRST="1"), machines.join(words, *FLAGS, *PAIR)
    assert machines.ends(*pair) == [0, 0], machines.outputs
    assert len({torch.load(each.folder / "out/best/last.pt") for each in pair}) == 1


def test_a_stop_in_the_second_training_keeps_the_files_of_both(machines):
    code = """
        for fold in range(2):
            log = open(f"out/{fold}.csv", "w")
            history = []
            for loss in training():
                print(loss, file=log, flush=True)
                history.append(loss)
            open(f"out/history-{fold}.csv", "w").write(",".join(map(str, history)) * (fold == 0))
    """
    first, alone = stopped_and_continued(machines, code, at_batch=24 + 9)
    assert results_of(first) == results_of(alone)


def test_a_replay_gets_the_answers_that_it_needs_and_finds_its_last_best_file(machines, server):
    code = f"""
        best_path = None
        for loss in training():
            json.load(urllib.request.urlopen("{server.url}", b"score"))["url"]
            if best_path:
                os.remove(best_path)
            open(best_path := f"out/{{loss}}.txt", "w").close()
    """
    first, alone = stopped_and_continued(machines, code, at_batch=9)
    assert results_of(first) == results_of(alone)
    assert first.output.count("SENDS ITS POST REQUESTS") == 1


def test_noise_from_a_generator_of_the_model_passes_the_check(plain, machines):
    plain.options = {"own_noise": True}
    first, second = plain.join(*PAIR), plain.join(*PAIR, noise_seed=1)
    assert machines.ends(first, second) == [0, 0], machines.outputs


def test_a_set_has_one_order_on_all_machines_and_starts(machines):
    words = sys.executable, "-c", "print('order:', *{*'abcdefghijklmnop'})"
    first = machines.join(words, *FLAGS, "--machines", "1")
    machines.ends(first)
    machines.ends(machines.join(words, *FLAGS, "--machines", "1", on=first))
    machines.ends(machines.join(words, *FLAGS, "--machines", "1"))
    orders = [line for line in machines.outputs.splitlines() if line.startswith("order:")]
    assert (len(orders), len({*orders})) == (3, 1)


def test_trainer_makes_one_run_one_curve_and_each_upload_once(machines, server):
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

    def commits():
        bodies = [body for path, body in server.calls if "/commit/" in path]
        server.calls.clear()
        return sorted(json.loads(each.splitlines()[0])["value"]["summary"] for each in bodies)

    def curves(machine):
        readers = [EventAccumulator(str(each)).Reload() for each in machine.folder.rglob("events.out.*")]
        return [[[each.step, each.value] for each in reader.Scalars("train/loss")] for reader in readers]

    job = Job(machines, server, "trainer")
    hub = {"push_to_hub": True, "hub_model_id": "team/model", "hub_always_push": True, "hub_strategy": "end"}
    job.options = {"arguments": hub | {"report_to": ["wandb", "tensorboard"]}}
    words = sys.executable, *job.command("tracker")[1:]
    variables = {"HF_HUB_OFFLINE": "0", "HF_ENDPOINT": server.url, "HF_TOKEN": "none", "HF_HUB_DISABLE_XET": "1"}
    variables |= {"WANDB_MODE": "offline", "WANDB_ERROR_REPORTING": "false", "HF_HUB_DISABLE_TELEMETRY": "1"}
    (alone := machines.add()).start(*words, **variables)
    assert machines.ends(alone) == [0], alone.output
    expected = commits()
    first, second = machines.add(), machines.add()
    second.working_folder = first.folder
    first.start(*DISTSGD, "start", machines.place, *FLAGS, *PAIR, "--", *words, **variables)
    machines.until_said(first, "this is machine")
    machines.join(words, *FLAGS, *PAIR, on=second, **variables)
    assert machines.ends(first, second) == [0, 0], machines.outputs
    assert commits() == expected == ["The end"]
    assert len([*first.folder.rglob("offline-run-*")]) == 1
    job.assert_close(curves(first), curves(alone))
