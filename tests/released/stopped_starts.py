"""The trainings that a release has begun with `distsgd start`, and ended with `distsgd stop`.

The archive has a folder for each, like those of `stopped_joins.py`. The first machine repeats its command without a
place, and the second joins the place that the first has printed. Fixed quotas keep the machines' speed out of a result.
"""

import json
import os
import re
import shutil
import sys
from pathlib import Path

import torch
from stopped_joins import Machines

ON_LOOPBACK = "from distsgd.cli import addresses; addresses.own_hosts = lambda: ['127.0.0.1']"
START = sys.executable, "-c", f"import runpy; {ON_LOOPBACK}; runpy.run_module('distsgd')", "start"
EXACT = "--method", "allreduce", "--set", "quotas=[7,5]"
LOCAL_STEPS = "--method", "split_local_sgd", "--set", "period=4", "--set", "quotas=[1,1]"
OPTIONS = {"epochs": 6, "devices": 1}
TRAININGS = {  # the script, its options, and the flags of `distsgd start`
    "pytorch": ("sentences_pytorch", OPTIONS, EXACT),
    "trainer": ("sentences_trainer", OPTIONS, LOCAL_STEPS),
    "accelerate": ("sentences_accelerate", OPTIONS, EXACT),
    "lightning": ("sentences_lightning", OPTIONS, EXACT),
    "grown": ("with_pytorch", {"epochs": 8}, ("--batch", "grow", "--method", "diloco", "--set", "period=5")),
    "auto": ("sentences_pytorch", OPTIONS, ()),
}


def start(machines, name, stored, **variables):
    """Start two machines with copies of the files in `stored`."""
    script, options, flags = TRAININGS[name]
    first, second = machines.add(), machines.add()
    shutil.copytree(stored, machines.folder, ignore_dangling_symlinks=True, dirs_exist_ok=True)
    for file in first.folder.glob(".distsgd/start.json"):  # another program may have the stored port
        file.write_text(re.sub(r"tcp://[^/]+", machines.place.rpartition("/")[0], file.read_text()))
    flags = "--machines", "2", *flags
    command = ["python", f"../{script}.py", json.dumps(options)]  # it is stored, so it names no folder of this machine
    variables["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    first.start(*START, *flags, "--", *command, **variables)
    machines.until(lambda: "this is machine" in first.output or first.process.poll() is not None)
    machines.until_said(first, "distsgd join ")
    machines.place = re.search(r"distsgd join (tcp://\S+)", first.output)[1]
    return [first, machines.join(command, *flags, on=second, **variables)]


def continued(name, stored, folder, **variables):
    """Continue to the end in a new folder. Return the machines' common weights, and the batches of each."""
    folder.mkdir()
    with Machines(folder) as machines:
        pair = start(machines, name, stored, **variables)
        assert machines.ends(*pair) == [0, 0], machines.outputs
        assert "this continues" in pair[0].output, machines.outputs
        assert re.search("from step [1-9]", pair[0].output), machines.outputs
        assert not any("starts again" in each.output for each in pair), machines.outputs
        first, second = (each.result["weights"] for each in pair)
        torch.testing.assert_close(first, second, rtol=0, atol=0)
        return {"weights": first, "batches": [each.batches for each in pair]}


def record(name, tree, folder):
    """Let the release in `tree` train for a while, and stop it."""
    release = {"PYTHONPATH": str(tree)}
    folder.mkdir(parents=True)
    with Machines(folder) as machines, machines.slowly():
        pair = start(machines, name, tree / "tests/cli/unchanged", **release)
        machines.until_batches(pair[0], 26)
        assert machines.type_in("stop", **release).returncode == 0
        assert machines.ends(*pair) == [0, 0]
    for each in pair:
        assert not (each.folder / "result.pt").exists()
        (each.folder / "output").unlink()
    torch.save(continued(name, folder, tree.with_name(f"started-{name}"), **release), folder / "continued.pt")
