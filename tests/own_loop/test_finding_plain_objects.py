"""What distsgd reads from a plain script before its first batch."""

import runpy
import textwrap

import pytest
import torch

from distsgd.integrations.pytorch import finding
from distsgd.integrations.pytorch.loops import SETS_RATE, running_loops

HELPERS = """
def wrapped(batches):
    for each in batches:
        yield each
class Scaler:
    def __call__(self, loss):
        loss.backward()
        optimizer.step()
class Run:
    scaler = Scaler()
    def learn(self, x):
        self.scaler(x)
    def train(self):
        for x in data(): model.train()
        return lambda: self.learn(x)
def set_rate():
    optimizer.param_groups[0]["lr"] = 1
run = Run()
"""


def at_first_batch(folder, code, look):
    """The loader is empty, so no loop's body runs."""
    seen = []

    def data():
        seen.append(look())
        yield from ()

    (file := folder / "train.py").write_text(HELPERS + textwrap.dedent(code))
    runpy.run_path(str(file), {"data": data, "torch": torch})
    return seen[0]


@pytest.mark.parametrize(
    ("code", "trains", "takes_epoch", "sets_rate"),
    [
        ("for x in data(): x.backward(); optimizer.step()", True, True, False),
        ("for x in wrapped(data()): run.learn(x); set_rate()", True, True, True),
        ("for x in data(): run.learn(x); print(optimizer.param_groups[0]['lr'])", True, True, False),
        ("for _, x in zip(range(9), data()): run.learn(x)", True, False, False),
        ("for x in data(): x.backward()", False, True, False),
        ("for _ in 1, 2:\n [x for x in data()] and run.learn()", False, False, False),
        ("run.train()", False, True, False),
    ],
)
def test_the_innermost_loop_tells_what_a_loader_is_for(tmp_path, code, trains, takes_epoch, sets_rate):
    loop = at_first_batch(tmp_path, code, lambda: next(running_loops()))
    assert (loop.trains, loop.takes_epoch, SETS_RATE in loop.names) == (trains, takes_epoch, sets_rate)


@pytest.mark.parametrize(
    ("settings", "epochs", "steps"),
    [("", "3", 30), ("n = 3", "1, n + 1", 30), ("", "2, 3", 30), ("accum_iter = 4", "3", 9), ("MAX_STEPS = 7", "3", 7)],
)
def test_the_length_is_that_of_the_whole_training(tmp_path, settings, epochs, steps):
    code = f"{settings}\nfor _ in range({epochs}):\n for x in data(): run.learn(x)"
    assert at_first_batch(tmp_path, code, lambda: finding.length_of_training(10)) == steps


def test_the_model_is_the_smallest_variable_with_the_weights_of_the_newest_optimizer():
    encoder, decoder, critic = (torch.nn.Linear(1, 1) for _ in range(3))
    optimizers = [torch.optim.SGD([*encoder.parameters(), *decoder.parameters()]) for _ in range(2)]
    assert finding.in_use(optimizers) == optimizers[1:]
    assert finding.models_of(optimizers, None) == {"encoder": encoder, "decoder": decoder}
    everything = torch.nn.Sequential(net := torch.nn.Sequential(encoder, decoder), critic)
    assert finding.models_of(optimizers, None) == {"net": net}
    assert finding.models_of(optimizers, "everything") == {"everything": everything}
