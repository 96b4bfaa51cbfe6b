"""The stacked simulations that a release has left: each finished, and also stopped by Ctrl-C after a checkpoint."""

import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

PERIOD = 7
BASE = (
    "launcher=simulated device=cpu nodes=4 gpus_per_node=1 problem.dtype=float64 optimizer.lr=0.01 "
    "steps=100 evaluation.every_steps=15 record_every=5 checkpoint_every_s=0.001"
)
SMALL = f"{BASE} model.hidden=[4] batch_size=8"
FEDERATED = f"{SMALL} clients=12 sampling=dirichlet algorithm.period={PERIOD}"
LINES = {
    "handle": f"{SMALL} algorithm=sgp algorithm.overlap=2 algorithm.merge=exact",  # messages are under way
    "pieces": f"{BASE} algorithm=dpsgd topology=ring model=my_cnn:net nodes=7 batch_size=128 steps=50",
    "loop": f"{BASE} algorithm=dpsgd model=my_parts:normalized problem.accumulate=2 optimizer=adamw batch_size=16",
    "feedback": f"{SMALL} algorithm=diloco algorithm.period={PERIOD} compression=top_k",
    "power_sgd": f"{SMALL} algorithm=allreduce compression=power_sgd",
    "choco": f"{SMALL} algorithm=choco compression=top_k",
    "own": f"{SMALL} algorithm=my_parts:Averaging algorithm.H={PERIOD} optimizer=muon",
    "fedavg": f"{FEDERATED} algorithm=fedavg",
    "scaffold": f"{FEDERATED} algorithm=scaffold",
}
EARLIEST_STEP = 23


def results_of(name: str, state: str) -> Path:
    """Return the results folder of a run that is "finished" or "stopped"."""
    return Path("stacks", name, state)


def saved_step(results: Path) -> int:
    """Return the step of the newest checkpoint, or 0."""
    from distsgd.runner.runs import checkpoints

    newest = [checkpoints.newest(run) for run in results.glob("runs/*/*/")]
    return max((each["step"] for each in newest if each), default=0)


def record() -> None:
    """Run this with the release on PYTHONPATH."""
    for name, line in LINES.items():
        command, stopped = [sys.executable, "-m", "distsgd", *line.split()], results_of(name, "stopped")
        subprocess.run([*command, f"results_dir={results_of(name, 'finished')}"], check=True)
        while saved_step(stopped) % PERIOD == 0:  # the checkpoint must lie inside a round
            shutil.rmtree(stopped, ignore_errors=True)
            with subprocess.Popen([*command, f"results_dir={stopped}"]) as process:
                while saved_step(stopped) < EARLIEST_STEP and process.poll() is None:
                    time.sleep(0.005)
                process.send_signal(signal.SIGINT)
