"""Today's `distsgd start` finds the trainings that a release has stopped, and ends where that release did."""

import json
import sys
from collections import Counter
from itertools import chain

import pytest
import torch
from releases import EIGHTH, SEVENTH, SIXTH, unpack, written_by
from stopped_joins import Machines
from stopped_starts import EXACT, TRAININGS, continued

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]
CHECKED = 12  # the samples of one step, which a release computed twice. Today's proofs repeat other samples
NAMES = [pytest.param(name, marks=[pytest.mark.gate] * (name == "pytorch")) for name in TRAININGS]


@pytest.mark.parametrize("commit", [SIXTH, SEVENTH, EIGHTH])
@pytest.mark.parametrize("name", NAMES)
def test_a_stopped_training_goes_on_with_the_releases_batches_and_weights(commit, name, tmp_path):
    with written_by(commit) as files:
        files.extractall(tmp_path, filter="data")
    stored = tmp_path / "started" / name
    expected = torch.load(stored / "continued.pt")
    if (commit, name) == (EIGHTH, "trainer"):  # its second machine's list begins after the stop
        expected["batches"][1][:0] = map(json.loads, (stored / "machine-1/batches").read_text().splitlines())

    today = continued(name, stored, tmp_path / "today")

    if name != "auto":  # its choices depend on the machine's speed
        ours, theirs = (Counter(chain(*chain(*each["batches"]))) for each in (today, expected))  # also before the stop
        assert (theirs - ours).total() <= CHECKED
        assert today["batches"] == expected["batches"] or TRAININGS[name][2] == EXACT
        torch.testing.assert_close(today["weights"], expected["weights"], rtol=1e-4, atol=1e-5)


UNSPLIT = """
import itertools, os, time, torch
from torch.utils.data import DataLoader, RandomSampler
class Endless:
    def __iter__(self):
        return itertools.cycle(range(24))
torch.manual_seed(0)
data = torch.randn(24, 2)
model = torch.nn.Linear(2, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.01)
batches = iter(DataLoader(data, 4, sampler={}))
for step in range(200):
    model(next(batches)).square().mean().backward()
    optimizer.step()
    optimizer.zero_grad()
    print([step], file=open("batches", "a"))
    time.sleep(0.05 * os.path.exists("../slow"))
torch.save(model.state_dict(), "result.pt")
"""


@pytest.mark.parametrize("sampler", ["RandomSampler(data, True, 10**10)", "Endless()"])
def test_a_training_whose_batches_the_release_could_not_cut_goes_on(sampler, tmp_path):
    release = {"PYTHONPATH": unpack(SIXTH, tmp_path / "release")["PYTHONPATH"]}
    (tmp_path / "train.py").write_text(UNSPLIT.format(sampler))
    words = [sys.executable, "../train.py"], "--machines", "1", "--batch", "split", "--method", "allreduce"
    with Machines(tmp_path) as machines:
        with machines.slowly():
            machine = machines.join(*words, **release)
            machines.until_batches(machine, 10)
            assert machines.type_in("stop", **release).returncode == 0
            machines.ends(machine)
        machines.join(*words, on=machine)
        assert machines.ends(machine) == [0], machine.output
    assert "has its checkpoint of step" in machine.output
    assert "has finished at step 200" in machine.output
    assert "has changed" not in machine.output
