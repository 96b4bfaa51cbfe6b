"""The project's main job on real data: SGP trains LeNet on Fashion-MNIST, on local processes and as a job on SLURM."""

import json

import pytest
from commandline import type_in

JOB = ("algorithm=sgp", "nodes=4", "dataset=fashion_mnist", "model=lenet", "epochs=1")


@pytest.mark.gate
@pytest.mark.needs("fashion_mnist")
def test_both_launchers_learn_the_same_and_appear_in_the_table(slurm):
    def succeeds(*arguments, **more):
        done = type_in(*arguments, cwd=slurm, **more)
        assert done.status == 0, done.stdout + done.stderr
        return done.stdout

    succeeds(*JOB, "launcher=slurm", "device=cpu", "gpus_per_node=1", "launcher.mem=6G", "launcher.time=20")
    succeeds(*JOB, "device=cpu")
    succeeds("wait", command="experiments")

    table = succeeds("table", "sgp", "--by", "launcher", "--values", "top1", "--format", "json", command="experiments")
    top1 = {row["launcher"]: row["top1"]["mean"] for row in json.loads(table)["rows"]}
    assert top1["slurm"] == top1["local"] > 0.7
