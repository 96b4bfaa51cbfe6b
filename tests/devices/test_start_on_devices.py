"""A plain script whose tensors are all made on the GPU runs under `distsgd start` as it does alone."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from networks.reserved_port import reserved_port

pytestmark = [pytest.mark.needs("stand_in"), pytest.mark.multiproc, pytest.mark.slow]
SCRIPT = """
import torch
from torch.utils.data import DataLoader
torch.manual_seed(0)
torch.set_default_device("cuda")
model = torch.nn.Linear(2, 1)
loader = DataLoader(torch.randn(24, 2), 4, shuffle=True, generator=torch.Generator("cuda").manual_seed(1))
optimizer = torch.optim.SGD(model.parameters(), 0.1)
for epoch in range(2):
    for x in loader:
        optimizer.zero_grad()
        model(x).square().mean().backward()
        optimizer.step()
print("weights", model.weight.tolist())
"""


def test_a_loader_with_a_generator_on_the_gpu(tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    script = [sys.executable, str(Path(__file__).with_name("stand_in")), "cuda", sys.executable, "train.py"]
    start = [sys.executable, "-m", "distsgd.cli", "start", f"tcp://127.0.0.1:{reserved_port()}/run", "--restarts", "0"]
    variables = os.environ | {"DISTSGD_SECRET": "0123456789abcdef" * 2}
    results = []
    for words in (script, [*script[:3], *start, "--", *script[3:]]):
        done = subprocess.run(words, cwd=tmp_path, env=variables, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        results += [line for line in done.stdout.splitlines() if line.startswith("weights")]
    assert results == [results[0]] * 2


COUNTED = """
import torch
from torch.utils.data import DataLoader
from stand_in import native
model = torch.nn.Linear(2, 1).cuda()
optimizer = torch.optim.SGD(model.parameters(), 0.1)
def train(batches):
    for x in batches:
        optimizer.zero_grad()
        model(x).square().mean().backward()
        optimizer.step()
loader = DataLoader(torch.randn(200, 2).cuda(), 4)
train(loader)
with native.sync_places(lambda file: "distsgd" in file) as places:
    train(loader)
print("waits", sum(places.values()), dict(places))
"""


def test_no_step_waits_for_the_gpu_only_to_be_timed(tmp_path):
    """The epoch has 50 steps. Its end shows the mean model, which waits a few times."""
    (tmp_path / "train.py").write_text(COUNTED)
    stand_in = Path(__file__).with_name("stand_in")
    start = [sys.executable, "-m", "distsgd.cli", "start", f"tcp://127.0.0.1:{reserved_port()}/run", "--restarts", "0"]
    paths = os.pathsep.join([str(stand_in.parent), os.environ.get("PYTHONPATH", "")])
    variables = os.environ | {"DISTSGD_SECRET": "0123456789abcdef" * 2, "PYTHONPATH": paths}
    words = [sys.executable, str(stand_in), "cuda", *start, "--", sys.executable, "train.py"]
    done = subprocess.run(words, cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    [line] = [each for each in done.stdout.splitlines() if each.startswith("waits")]
    assert int(line.split()[1]) < 15, line
