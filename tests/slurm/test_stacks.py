"""With launcher.jobs, SLURM's jobs make the same simulated runs as this machine."""

import pytest
from commandline import type_in

LINE = (
    "-m launcher=simulated algorithm=sgp nodes=2 gpus_per_node=1 device=cpu problem=quadratic steps=20 seed=0,1,2,3 "
    "lr=tune tuning.start=0.5"
)


@pytest.mark.slow
def test_a_search_in_jobs_makes_the_same_runs(slurm):
    def summaries(folder, *more):
        done = type_in(*LINE.split(), *more, f"results_dir={folder}", cwd=slurm.parent)
        assert done.status == 0, done.stdout + done.stderr
        assert ("simulates 2 runs" in done.stdout) == bool(more)
        return {path.parent.name: path.read_bytes() for path in folder.glob("runs/sgp/*/summary.json")}

    in_jobs = summaries(slurm, "launcher.jobs=2", "launcher.time=10", "+launcher.mem=2G")
    assert in_jobs == summaries(slurm.parent / "here")
    assert len(in_jobs) >= 7
