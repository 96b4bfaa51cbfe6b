"""The trainings that a release has begun under `distsgd join`, and ended with `distsgd stop`.

The archive has a folder for each: the release's scripts, the folders of two machines, and what the release itself
computed when it continued. The named methods do not quantize, so another CPU changes only the last digits.
"""

import json
import shutil
import sys
from pathlib import Path

import torch

TESTS = Path(__file__).absolute().parents[1]
sys.path += [str(TESTS / "cli"), str(TESTS.parent / "scripts")]

from joined_machines import Machines  # noqa: E402

DILOCO = "--method", "diloco", "--set", "period=5"
TRAININGS = {  # the script, its options, and the flags of `distsgd join`
    "own_loop": ("own_loop", {"steps": 96, "method": "diloco"}, DILOCO),
    "trainer": ("with_trainer", {"arguments": {"num_train_epochs": 8}}, DILOCO),
    "accelerate": ("with_accelerate", {"epochs": 8}, DILOCO),
    "lightning": ("with_lightning", {"arguments": {"max_epochs": 8}}, DILOCO),
    "auto": ("with_trainer", {"arguments": {"num_train_epochs": 8}}, ()),
}


def start(machines, name, stored, **variables):
    """Start two machines with copies of the files in `stored`."""
    script, options, flags = TRAININGS[name]
    pair = [machines.add(), machines.add()]
    shutil.copytree(stored, machines.folder, dirs_exist_ok=True)
    command = [sys.executable, f"../{script}.py", json.dumps(options)]
    return [machines.join(command, "--machines", "2", *flags, on=each, **variables) for each in pair]


def continued(name, stored, folder, **variables):
    """Continue to the end in a new folder. Return the machines' common result, and the batches of each."""
    folder.mkdir()
    with Machines(folder) as machines:
        pair = start(machines, name, stored, **variables)
        result = machines.one_result(*pair)
        assert not any("starts again" in each.output for each in pair), machines.outputs
        return {"result": result, "batches": [each.batches for each in pair]}


def record(name, tree, folder):
    """Let the release in `tree` train beyond its first epoch, and stop it."""
    release = {"PYTHONPATH": str(tree)}
    folder.mkdir(parents=True)
    with Machines(folder) as machines, machines.slowly():
        pair = start(machines, name, tree / "tests/cli/unchanged", **release)
        machines.until_batches(pair[1], 24)
        assert machines.type_in("stop", **release).returncode == 0
        assert machines.ends(*pair) == [0, 0]
    for each in pair:
        assert not (each.folder / "result.pt").exists()
        (each.folder / "output").unlink()
    torch.save(continued(name, folder, tree.with_name(f"continued-{name}"), **release), folder / "continued.pt")
