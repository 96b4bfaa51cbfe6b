"""Without any flag, the first machine ends with the result of the script alone, whether or not another can help."""

import re
import shutil
import signal
import sqlite3
import textwrap
import uuid
from contextlib import closing
from pathlib import Path

import pytest
import torch
from environments import python_with
from test_split_adapters import alone, command
from test_start import start as start_on_loopback

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
SCRIPT = """
import copy, itertools, os, sqlite3, time, torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, TensorDataset
import objective

class Net(nn.Sequential):
    def forward(self, x):
        if self.training:
            print([0] * len(x), file=open("batches", "a"))
            time.sleep(0.006 * len(x) * ("DISTSGD_JOINED" in os.environ))
        {in_model}
        return super().forward(x)

torch.manual_seed(0)
points = torch.randn(96, 4)
data = TensorDataset(points, (points[:, 0] + torch.randn(96) > 0).long())
loader = DataLoader(data, 12, shuffle=True)
model = Net(nn.Linear(4, 8), nn.Tanh(), nn.Linear(8, 2))
optimizer = torch.optim.SGD(model.parameters(), 0.1, momentum=0.5)
log = []
{before}
for epoch in range(5):
    {in_epoch}
    for x, y in loader:
        optimizer.zero_grad()
        loss = {loss}
        loss.backward()
        {step}
    {after_epoch}
torch.save([model.state_dict(), log], "result.pt")
"""
USUAL = {"before": "", "in_model": "", "in_epoch": "", "after_epoch": "", "step": "optimizer.step()"}
USUAL["loss"] = "objective.FACTOR * cross_entropy(model(x), y)"
HELPED = {
    "a sum": {
        "loss": "cross_entropy(model(x), y, reduction='sum') / 9",
        "step": "optimizer.step(); log.append(loss.item())",
    },
    "a new loader in each epoch": {
        "in_epoch": "loader = DataLoader(data, batch_sampler=torch.randperm(96).view(8, 12).tolist())"
    },
    "a weight that begins at 0": {"loss": "cross_entropy(model(x), y) + (epoch > 2) * 0.5 * model(x).std()"},
    "a last batch of two": {
        "before": "loader = DataLoader(torch.utils.data.Subset(data, range(86)), 12, shuffle=True)",
        "loss": "nn.functional.binary_cross_entropy_with_logits(model(x)[:, :1].squeeze(), y.float())",
    },
    "a term after a warm-up": {"loss": "cross_entropy(model(x), y) + (model(x).std() if epoch > 2 else 0)"},
}
ALONE = {  # with the words that say why
    "a count": ({"step": "optimizer.step(); log.append(len(x))"}, "would lack the other machines' samples (len(x))"),
    "a loss before the step": (
        {"step": "log.append(loss.item()); optimizer.step()"},
        "(loss), in train.py:30. To share the steps with the exact result, read only the loss",
    ),
    "a count in a function": (
        {
            "before": "hits = {0: 0}\ndef score(z, y):\n hits[0] += y.sum()\n return cross_entropy(z, y)",
            "loss": "score(model(x), y)",
        },
        "samples (hits)",
    ),
    "a skip": ({"step": "optimizer.step()\n        if y.sum() > 8: continue"}, "samples (if y.sum() > 8)"),
    "a model that mixes samples": ({"in_model": "x = x - x.mean(0)"}, "a step cannot be split"),
    "a buffer": (
        {"before": "model.register_buffer('seen', torch.zeros(()))", "in_model": "self.seen += x.sum()"},
        "changes the model's buffer seen",
    ),
}
ONCE = "os.mkdir('out')"  # the script cannot start again
CRITIC = f"{ONCE}; critic = nn.Linear(2, 1); other = torch.optim.SGD(critic.parameters(), 0.01); log = critic.weight"
UNSHAREABLE = {
    "a closure": ({"before": ONCE, "step": "optimizer.step(lambda: loss)"}, "from here on"),
    "optimizers in turn": (
        {"before": CRITIC, "step": "optimizer.step(); critic(model(x)).sum().backward(); other.step()"},
        "from here on",
    ),
    "optimizers in turn, in a function": (
        {
            "before": f"{CRITIC}\ndef judge(x): other.zero_grad(); critic(x[:, :2]).sum().backward(); other.step()",
            "step": "optimizer.step(); judge(x)",
        },
        "from here on",
    ),
    "another optimizer": (
        {
            "before": f"{ONCE}; optimizers = optimizer, torch.optim.Adam(model.parameters())",
            "in_epoch": "optimizer = optimizers[epoch < 4]",
            "step": "optimizer.step(); log.append(loss.item())",
        },
        "from here on",
    ),
    "a shorter loader": ({"in_epoch": "loader = DataLoader(data, 12 + 12 * (epoch > 2))"}, "from here on"),
    "unfreezing": (
        {"before": "model[0].requires_grad_(False)", "in_epoch": "model[0].requires_grad_(epoch > 2)"},
        "from here on",
    ),
}


def written(machines, **parts):
    (machines.folder / "objective.py").write_text("FACTOR = 1")
    (file := machines.folder / "train.py").write_text(SCRIPT.format(**USUAL | parts))
    return [python_with(), str(file)]


def start(machines, words, *flags, on=None):
    return machines.enter("start", machines.place, *flags, "--", *words, on=on)


def assert_result(machines, machine, expected):
    assert machines.ends(machine) == [0], machines.outputs
    torch.testing.assert_close(machine.result, expected, rtol=0, atol=1e-5, msg=lambda text: text + machines.outputs)
    assert "not exact" not in machine.output.lower()


def pair(machines, parts):
    words = written(machines, **parts)
    expected = alone(machines, words)
    first = start(machines, words, "--machines", "2")
    second = machines.join(words)
    machines.until(lambda: (first.folder / "result.pt").exists())
    machines.ends(second)
    assert_result(machines, first, expected)
    return first


@pytest.mark.parametrize("parts", HELPED.values(), ids=HELPED)
def test_another_machine_helps(machines, parts):
    assert min(map(len, pair(machines, parts).batches)) < 12, machines.outputs


@pytest.mark.parametrize(("parts", "why"), [*ALONE.values(), *UNSHAREABLE.values()], ids=[*ALONE, *UNSHAREABLE])
def test_the_first_machine_trains_alone_and_says_why(machines, parts, why):
    assert why in pair(machines, parts).output, machines.outputs


@pytest.mark.parametrize(("samples", "may_grow"), [("torch.randint(96, (12,))", True), ("torch.arange(12) + n", False)])
def test_a_script_without_a_loader_trains_alone(machines, samples, may_grow):
    before = f"def drawn():\n    for n in range(8): yield data[{samples}]"
    first = pair(machines, {"before": before, "in_epoch": "loader = drawn()"})
    assert "take the batches from a DataLoader" in first.output
    assert ("--batch grow" in first.output) == may_grow
    assert machines.all[-1].process.returncode == 2


def test_a_pickled_model_has_nothing_of_distsgd(machines):
    first = start(machines, written(machines, after_epoch="torch.save(model, 'whole.pt')"))
    assert machines.ends(first) == [0], first.output
    names = torch.serialization.get_unsafe_globals_in_checkpoint(first.folder / "whole.pt")
    assert all(name.startswith(("torch.nn.", "__main__.")) for name in names), names


def stopped(machines, words):
    first = start(machines, words)
    machines.until_batches(first, 27)
    first.process.send_signal(signal.SIGTERM)
    machines.ends(first)
    assert not (first.folder / "result.pt").exists()
    return first


def test_continuing_restores_the_scripts_values(machines):
    after_epoch = textwrap.dedent("""
        log.append(score := model[2].bias.norm().item() * (1 + (epoch > 1) * 9) / (1 + epoch))
        if score < record: record, kept = score, copy.deepcopy(model.state_dict())
        if epoch == 4: model.load_state_dict(kept)""").replace("\n", "\n    ")
    words = written(machines, before="record = 99", after_epoch=after_epoch)
    expected = alone(machines, words)
    assert_result(machines, start(machines, words, on=stopped(machines, words)), expected)


def test_a_replay_does_not_stop_early_by_its_history(machines):
    after_epoch = "log.append(-model[2].weight.norm().item())"
    after_epoch += "\n    if epoch - log.index(min(log)) >= 2: break"
    words = written(machines, after_epoch=after_epoch)
    expected = alone(machines, words)
    assert len(expected[1]) == 5
    assert_result(machines, start(machines, words, on=stopped(machines, words)), expected)


def test_a_continued_script_finds_its_best_model_in_its_dated_folder(machines):
    before = "os.mkdir(folder := f'run-{time.time_ns()}')"
    after_epoch = "if epoch == 1: torch.save(model.state_dict(), f'{folder}/best.pt')"
    after_epoch += "\n    if epoch == 4: model.load_state_dict(torch.load(f'{folder}/best.pt'))"
    words = written(machines, before=before, after_epoch=after_epoch)
    expected = alone(machines, words)
    assert_result(machines, start(machines, words, on=stopped(machines, words)), expected)


def test_values_that_no_checkpoint_holds_are_not_lost_in_silence(machines):
    words = written(machines, before="results = []", after_epoch="results.append(object())")
    first = start(machines, words, on=stopped(machines, words))
    assert machines.ends(first) == [2]
    assert "no checkpoint can hold these variables: results" in first.output


def test_other_code_and_a_finished_run_are_refused_under_their_name(machines):
    words = written(machines)
    first = stopped(machines, words)
    (machines.folder / "objective.py").write_text("FACTOR = 2.0")
    assert machines.ends(start(machines, words, on=first)) == [2]
    assert "objective.py: has changed since the checkpoint" in first.output
    assert machines.ends(start(machines, words, "--set", "check=false", on=first)) == [0], first.output
    assert machines.ends(start(machines, words, "--set", "check=false", on=first)) == [2]
    assert "HAS ALREADY FINISHED" in first.output


def test_an_added_machine_writes_nothing_through_native_code_or_programs(machines):
    after_epoch = """with sqlite3.connect("scores.db") as database:
        database.execute("create table if not exists scores (epoch)")
        database.execute("insert into scores values (?)", [epoch])
    os.system(f"echo {epoch} >> epochs.txt")"""
    words = written(machines, after_epoch=after_epoch)
    first, second = start(machines, words, "--machines", "2"), machines.add()
    second.working_folder = first.folder
    assert machines.ends(first, machines.join(words, on=second)) == [0, 0], machines.outputs
    with closing(sqlite3.connect(first.folder / "scores.db")) as database:
        assert [epoch for (epoch,) in database.execute("select * from scores")] == [*range(5)]
    assert (first.folder / "epochs.txt").read_text().split() == [*"01234"]


def test_a_framework_that_unfreezes_weights_trains_alone(machines):
    words = command("lightning", unfreezes=True)
    expected = alone(machines, words)
    assert_result(machines, first := start(machines, words), expected)
    assert "TRAINS ALONE from its beginning" in first.output


def test_with_another_method_it_is_refused_and_not_started_again(machines):
    first = start(machines, command("lightning", unfreezes=True), "--method", "split_local_sgd")
    assert machines.ends(first) == [2], first.output
    assert ("parameters were added or unfrozen" in first.output, "starts again" in first.output) == (True, False)


SETTINGS = "import json, pathlib, sys; objective.FACTOR = json.loads(pathlib.Path(sys.argv[1]).read_text())['factor']"


def bare_start(machines, words, on, stops=False):
    """Return the output of `distsgd start` without a place."""
    before = len(on.output)
    start_on_loopback(machines, on=on, command=words, said="this is machine")
    if stops:
        machines.until_batches(on, 12)
        on.process.send_signal(signal.SIGTERM)
    machines.ends(on)
    return on.output[before:]


@pytest.mark.parametrize("then", ["", "json.dump({'factor': objective.FACTOR}, open(sys.argv[1], 'w'))"])
def test_an_edited_json_argument_begins_a_new_run(machines, then):
    (settings := machines.folder / "config.json").write_text('{"factor": 2}')
    words = [*written(machines, before=f"{SETTINGS}; {then}"), str(settings)]
    expected = alone(machines, words)
    settings.write_text('{"factor": 1}')
    bare_start(machines, words, first := machines.add(), stops=True)
    settings.write_text('{"factor": 2}')
    output = bare_start(machines, words, first)
    assert_result(machines, first, expected)
    assert "config.json has changed, so this begins A NEW RUN" in output


def test_an_edited_file_that_the_script_finds_by_itself_begins_a_new_run(machines):
    first = machines.add()
    (first.folder / "conf").mkdir()
    (settings := first.folder / "conf/loss.toml").write_text("factor = 1")
    reads = "import tomllib; objective.FACTOR = tomllib.load(open('conf/loss.toml', 'rb'))['factor']"
    bare_start(machines, words := written(machines, before=reads), first, stops=True)
    settings.write_text("factor = 2")
    assert "conf/loss.toml has changed, so this begins A NEW RUN" in bare_start(machines, words, first)


CONTINUED = {
    "reads it": SETTINGS,
    "changes its folder": f"{SETTINGS}; os.mkdir(new := f'run-{{time.time_ns()}}'); os.chdir(new)"
    "; os.symlink('../batches', 'batches'); os.symlink('../result.pt', 'result.pt')",
    "only writes it": "import sys; print(time.time(), file=open(sys.argv[1], 'w'))",
    "notes its start in it": f"{SETTINGS}; json.dump({{'factor': 1, 'at': time.time()}}, open(sys.argv[1], 'w'))",
    "replaces it at its exit": f"{SETTINGS}; import atexit; atexit.register(os.replace, 'draft', sys.argv[1])"
    "; json.dump({'factor': 1, 'at': time.time()}, open('draft', 'w'))",
}


@pytest.mark.parametrize("before", CONTINUED.values(), ids=CONTINUED)
def test_a_json_argument_that_the_user_has_not_edited_continues_the_run(machines, before):
    first = machines.add()
    (first.folder / "config.json").write_text('{"factor": 1}')
    words = [*written(machines, before=before), "config.json"]
    bare_start(machines, words, first, stops=True)
    output = bare_start(machines, words, first)
    assert first.process.returncode == 0, output
    assert "has its checkpoint of step" in output
    assert "has changed" not in output


@pytest.fixture
def output_in_tmp():
    yield (folder := Path(f"/tmp/out-{uuid.uuid4()}"))
    shutil.rmtree(folder, ignore_errors=True)


@pytest.mark.parametrize("is_argument", [False, True])
def test_neither_an_added_machine_nor_a_replay_writes_results_into_tmp(machines, output_in_tmp, is_argument):
    before = f"import sys; os.makedirs(out := (sys.argv[1:] or ['{output_in_tmp}'])[0], exist_ok=True)"
    words = written(machines, before=before, after_epoch="print(epoch, file=open(f'{out}/epochs', 'a'))")
    words += [str(output_in_tmp)] * is_argument
    first = start(machines, words, on=stopped(machines, words))
    second = machines.join(words)
    assert machines.ends(first, second) == [0, 0], machines.outputs
    assert (output_in_tmp / "epochs").read_text().split() == [*"01234"]


HANGS = """
now, has_hung = 0, os.getcwd().endswith("0")
def hang(samples):
    global has_hung
    if now >= 15 and samples > 2 and not has_hung:
        has_hung, before = True, os.path.getsize("../machine-0/batches")
        while not ({until} or "has finished" in open("../machine-0/output").read()):
            time.sleep(0.05)
"""
UNTIL = {
    "the first goes on": "os.path.getsize('../machine-0/batches') > before + 100",
    "the first has ended": "False",
}


@pytest.mark.parametrize("until", UNTIL.values(), ids=UNTIL)
def test_the_summary_counts_the_samples_of_a_late_machine_once(machines, until):
    parts = {"before": HANGS.format(until=until), "in_model": "hang(len(x))", "step": "optimizer.step(); now += 1"}
    words = written(machines, **parts)
    first = start(machines, words, "--machines", "2")
    second = machines.join(words)
    assert machines.ends(first, second) == [0, 0], machines.outputs
    assert sum(map(int, re.findall(r" (\d+) +\d+% +\d+% +\d+%", second.output))) == 5 * 96, machines.outputs
