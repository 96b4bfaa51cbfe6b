"""The searches for a learning rate that a release has left: a finished one, and one that Ctrl-C has stopped."""

import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

SEARCH = (
    *("-m", "algorithm=dpsgd,my_parts:Averaging", "seed=0,1", "lr=tune"),
    *("launcher=simulated", "device=cpu", "nodes=2", "gpus_per_node=1", "model.hidden=[4]", "epochs=2"),
)
ARCHIVE = "searched.tar.xz"  # what `experiments archive` made of the finished search
BEFORE_THE_STOP = 3  # finished tuning runs: those of one stack


def finished_runs(results: str) -> dict[str, Path]:
    """Map each identity to its folder."""
    return {path.parent.name: path.parent for path in Path(results).rglob("summary.json")}


def record() -> None:
    """Run this with the release on PYTHONPATH."""
    search = [sys.executable, "-m", "distsgd", *SEARCH]
    subprocess.run([*search, "results_dir=searched"], check=True)
    experiments = [sys.executable, "-c", "from distsgd.entry_points import experiments; experiments()"]
    subprocess.run([*experiments, "archive", "--results-dir", "searched", "-o", ARCHIVE], check=True)
    while not BEFORE_THE_STOP <= len(finished_runs("half")) < 6:  # the first round must be incomplete
        shutil.rmtree("half", ignore_errors=True)
        with subprocess.Popen([*search, "launcher.at_once=1", "results_dir=half"]) as process:
            while len(finished_runs("half")) < BEFORE_THE_STOP and process.poll() is None:
                time.sleep(0.005)
            process.send_signal(signal.SIGINT)
