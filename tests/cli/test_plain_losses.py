"""A plain script's batches are only cut if that keeps the gradient, and each partial number is named."""

import re
import textwrap

import pytest
import torch
from environments import python_with
from test_split_adapters import EXACT, alone, assert_own_result

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
PAIR = *EXACT, "--machines", "2", "--set", "quotas=[2,1]"
SCRIPT = """
import itertools, json, torch
from torch import nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, TensorDataset
torch.manual_seed(0)
points = torch.randn(96, 4)
data = TensorDataset(points, (points[:, 0] > 0).long() + (points[:, 1] > 0))
model = nn.Sequential(nn.Linear(4, 8), {layer}, nn.Tanh(), nn.Linear(8, 3))
optimizer = torch.optim.SGD(model.parameters(), 0.1)
scaler = torch.amp.GradScaler("cpu")
losses = []
hits = 0
backbone = nn.BatchNorm1d(4, affine=False)
def batches():
    for x, y in DataLoader(data, {size}, shuffle=True):
        print(json.dumps(y.tolist()), file=open("batches", "a"))
        yield x, y
for epoch in range(3 + ({size} > 40)):
    for x, y in batches():
        optimizer.zero_grad()
{step}
torch.save([model.state_dict(), losses], "result.pt")
"""
STEP = "loss = cross_entropy(model(x), y)\nloss.backward()\noptimizer.step()"


def written(machines, step=STEP, layer="nn.Identity()", size=12):
    step = textwrap.indent(textwrap.dedent(step), " " * 8)
    (file := machines.folder / "train.py").write_text(SCRIPT.format(step=step, layer=layer, size=size))
    return [python_with(), str(file)]


def pair_with_own_result(machines, words, *flags):
    expected = alone(machines, words)
    pair = [machines.join(words, *PAIR, *flags) for _ in range(2)]
    assert_own_result(machines, expected, *pair)
    assert "not exact" not in machines.outputs.lower()
    return pair


def test_class_weights_are_cut_exactly(machines):
    step = STEP.replace(", y)", ", y, torch.tensor([1.0, 0.1, 5.0]))") + "\nlosses.append(loss.item())"
    first, second = pair_with_own_result(machines, written(machines, step))
    assert "a mean with class weights" in first.output
    assert len(second.batches[-1]) == 4


def test_class_weights_that_follow_from_the_batch_keep_it_whole(machines):
    step = STEP.replace(", y)", ", y, 1 / (1 + y.bincount(minlength=3)))")
    first, _ = pair_with_own_result(machines, written(machines, step))
    assert "keeps each batch whole" in first.output


def test_under_a_scaler_the_script_gets_the_whole_loss(machines):
    step = """
        loss = cross_entropy(model(x), y)
        scaler.scale(loss).backward()
        scaler.step(optimizer)
        scaler.update()
        losses.append(loss.item())
    """
    pair_with_own_result(machines, written(machines, step))
    assert "machine's samples" not in machines.outputs.lower()


def test_a_sum_that_stays_partial_is_named_at_the_start_and_in_the_summary(machines):
    step = f"{STEP}\nhits += len(y)"
    first, _ = pair_with_own_result(machines, written(machines, step), "--set", "cut=true")
    assert "cover only THIS MACHINE'S SAMPLES: hits\n" in first.output
    assert "covered only this machine's samples: hits\n" in first.output


def test_a_frozen_batch_norm_is_exact(machines):
    _, second = pair_with_own_result(machines, written(machines, layer="nn.BatchNorm1d(8).eval()"))
    assert len(second.batches[-1]) == 4


def test_a_batch_norm_that_never_runs_is_exact(machines):
    words = written(machines, layer="nn.Identity()")
    file = machines.folder / "train.py"
    file.write_text(file.read_text().replace("optimizer = ", "model[0].spare = nn.BatchNorm1d(2)\noptimizer = "))
    _, second = pair_with_own_result(machines, words)
    assert len(second.batches[-1]) == 4


def test_small_batches_stay_whole_for_batch_norm(machines):
    words = written(machines, layer="nn.BatchNorm1d(8)", size=4)
    expected = alone(machines, words)
    first, second = (machines.join(words, *PAIR) for _ in range(2))
    assert_own_result(machines, expected, first)
    assert {*map(len, first.batches + second.batches)} == {4}
    assert "BatchNorm would see fewer than 16 samples" in first.output


def test_larger_batches_are_cut_for_batch_norm_and_the_summary_says_so(machines):
    words = written(machines, layer="nn.BatchNorm1d(8)", size=48)
    first, second = (machines.join(words, *PAIR) for _ in range(2))
    machines.one_result(first, second)
    assert [len(each.batches[-1]) for each in (first, second)] == [32, 16]
    assert "alone, because BatchNorm has normalized each machine's part of a batch by itself" in first.output


def test_an_end_inside_an_accumulation_is_no_failure(machines):
    """The last three batches get no step, and the second machine exits later."""
    step = """
        cross_entropy(model(x), y).backward()
        if (hits := hits + 1) % 7 == 0:
            optimizer.step()
    """
    words = written(machines, step)
    with (machines.folder / "train.py").open("a") as file:
        file.write("import os, time\ntime.sleep(4 * os.getcwd().endswith('machine-2'))")
    pair_with_own_result(machines, words)
    assert not re.search("left out|joins again|1 of 2 machines|MISSING", machines.outputs)


def test_a_step_that_makes_up_samples_shows_their_mean_loss(machines):
    """This script reads ahead, so its samples come late when a machine fails. Each has the loss 1."""
    step = """
        import os
        if len(losses) == 3 and "FAILS" in os.environ and not os.path.exists("failed"):
            os.mkdir("failed")
            os._exit(1)
        loss = (1 + 0 * model(x)).mean()
        loss.backward()
        optimizer.step()
        losses.append(loss.item())
    """
    words = written(machines, step)
    file = machines.folder / "train.py"
    ahead = "for (x, y), _ in itertools.pairwise(batches()):"
    file.write_text(file.read_text().replace("for x, y in batches():", ahead))
    flags = *EXACT, "--machines", "3", "--set", "quotas=[1,1,1]", "--set", "cut=true"
    first, second = (machines.join(words, *flags) for _ in range(2))
    machines.join(words, *flags, FAILS="yes")
    assert machines.ends(first, second) == [0, 0], machines.outputs
    assert "some samples have missed their step" in first.output
    assert first.result[1] == pytest.approx([1] * len(first.result[1]))


def test_a_loss_that_changes_is_examined_again(machines):
    step = STEP.replace(", y)", ", y) + (model(x).std() if epoch == 2 else model(x).mean() if epoch else 0)")
    first, second = (machines.join(written(machines, step), *PAIR) for _ in range(2))
    machines.one_result(first, second)
    assert [len(each) for each in first.batches[15:]] == [8] * 2 + [12] * 7
    assert "because one step was cut although its loss had a term" in first.output


@pytest.mark.parametrize("kind", ["scripted", "outside the model"])
def test_a_hidden_batch_norm_keeps_small_batches_whole(machines, kind):
    is_scripted = kind == "scripted"
    layer = "torch.jit._script.script(nn.BatchNorm1d(8))" if is_scripted else "nn.Identity()"  # public up to torch 2.15
    words = written(machines, STEP if is_scripted else STEP.replace("model(x)", "model(backbone(x))"), layer, size=4)
    first, second = (machines.join(words, *PAIR) for _ in range(2))
    assert machines.ends(first, second) == [0, 0], machines.outputs
    assert {*map(len, first.batches)} == {4}


MOVING_AVERAGE = """
import time
ema = torch.optim.swa_utils.AveragedModel(model, use_buffers=True)
ema_state = copy.deepcopy(model.state_dict())
model.register_forward_pre_hook(lambda _, inputs: time.sleep(0.01 * len(inputs[0])))
"""
UPDATE = """
ema.update_parameters(model)
for name, value in model.state_dict().items():
    if value.is_floating_point():
        ema_state[name].lerp_(value, 0.1)
own = copy.deepcopy(ema.state_dict() | ema_state)"""


@pytest.mark.parametrize("quotas", [(), ("--set", "quotas=[2,1]")], ids=["led", "lockstep"])
def test_all_machines_end_with_the_first_ones_statistics_in_a_moving_average(machines, quotas):
    words = written(machines, STEP + UPDATE, layer="nn.BatchNorm1d(8)", size=48)
    file = machines.folder / "train.py"
    text = file.read_text().replace("\noptimizer = ", f"{MOVING_AVERAGE}optimizer = ")
    text = text.replace("range(3 ", "range(15 ").replace("losses], ", "ema.state_dict() | ema_state], ")
    file.write_text(f"import copy{text}torch.save(own, 'own.pt')")
    first, second = (machines.join(words, *EXACT, "--machines", "2", *quotas) for _ in range(2))
    _, saved = machines.one_result(first, second)
    torch.testing.assert_close(saved, torch.load(first.folder / "own.pt"), rtol=0, atol=0)
    assert "cuts the batches" in second.output
