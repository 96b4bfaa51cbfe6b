"""A search goes on from round to round on SLURM, whether its command waits or is repeated."""

import pytest
from commandline import content, type_in

LINE = "algorithm=sgp nodes=2 gpus_per_node=1 device=cpu problem=quadratic steps=20 lr=tune tuning.start=0.5"


@pytest.mark.slow
def test_a_search_on_slurm_chooses_the_rate_of_the_simulator(slurm):
    def typed(line, command="run-experiment"):
        done = type_in(*line.split(), cwd=slurm.parent, command=command)
        assert done.status == 0, done.stdout + done.stderr
        return done.stdout

    def results(folder):
        found = [content(path) for path in folder.glob("runs/sgp/*/summary.json")]
        return sorted((each["seed"], each["lr"], each["loss_mean_model"]) for each in found)

    first = typed(f"{LINE} launcher=slurm tuning.wait=false")
    assert "at the most" in first
    assert "the same command goes on" in first
    assert "round 2" in typed(f"{LINE} launcher=slurm")
    typed(f"{LINE} launcher=simulated problem.batched=false results_dir=simulated")
    assert results(slurm) == results(slurm.parent / "simulated")
    assert [*slurm.glob("tables/*.tex")]
