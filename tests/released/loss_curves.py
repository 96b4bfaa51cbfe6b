"""Short loss curves of every built-in method in both engines, and of the other options of a training.

    python tests/released/loss_curves.py

This stores the curve of a new option, and of a run that has a new entry in runner/settings/corrections.py. It never
replaces any other. Release b3b8ba42 wrote the first ones.
"""

import json
import sys
import tempfile
from pathlib import Path

import torch

sys.path.append(str(Path(__file__).absolute().parents[1]))

from harness import configure

from distsgd.runner.runs.files import read_rows
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.config import conf_dir
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.run import simulate

FILE = Path(__file__).with_name("loss_curves.json")
BASE = (
    "launcher=simulated launcher.threads=1 device=cpu nodes=4 gpus_per_node=1 problem.dtype=float64 model.hidden=[4] "
    "batch_size=8 steps=24 evaluation.every_steps=8 evaluation.train_samples=8 optimizer.lr=0.02 "
    "cluster.compute.seconds=0.005"
)
SWITCHES = "allreduce_then_sgp", "post_local_sgd", "allreduce_then_diloco", "allreduce_then_noloco"
SOON = {  # these make switches and the ends of long blocks happen within the run
    **dict.fromkeys(SWITCHES, "algorithm.after_steps=6"),
    **dict.fromkeys(("slowmo", "slowmo_sgp", "slowmo_osgp"), "algorithm.period=6"),
    **dict.fromkeys(("fedavg", "fedprox", "scaffold"), "clients=8 sampling=dirichlet algorithm.period=4"),
}
SENDERS = {"sparse_2bit": "algorithm=sparseloco"}  # of what a compression takes, if that is not gradients


def options(group: str) -> list[str]:
    return sorted(path.stem for path in (conf_dir() / group).glob("*.yaml"))


def lines() -> list[str]:
    """Return the words that tell the runs apart."""
    methods = [f"algorithm={name} {SOON.get(name, '')}".strip() for name in options("algorithm")]
    others = [f"{group}={name}" for group in ("optimizer", "schedule") for name in options(group)]
    others += [f"compression={name} {SENDERS.get(name, '')}".strip() for name in options("compression")]
    return [f"{each} problem.batched={engine}" for each in methods + others for engine in ("auto", "false")]


def config_of(line: str) -> Config:
    return configure(*BASE.split(), *line.split())


def curve(config: Config) -> dict[str, list]:
    """Train. Return the run's corrections, and the loss and the consensus distance of each evaluation."""
    with tempfile.TemporaryDirectory() as folder:
        (run := RunFolder(Path(folder))).log_folder.mkdir()
        simulate(config, Path(folder), torch.device("cpu"))
        rows = [*read_rows(run.evaluations_file)]
    keys = "loss_mean_model", "consensus_distance"
    return {"corrections": [*config.corrections]} | {key: [row[key] for row in rows] for key in keys}


def stored() -> dict[str, dict[str, list]]:
    return json.loads(FILE.read_text())


def main() -> None:
    known, curves = stored(), {}
    for line in lines():
        config = config_of(line)
        is_known = line in known and known[line]["corrections"] == [*config.corrections]
        curves[line] = known[line] if is_known else curve(config)
    rows = (f"{json.dumps(line)}: {json.dumps(each)}" for line, each in curves.items())
    FILE.write_text("{\n" + ",\n".join(rows) + "\n}\n")


if __name__ == "__main__":
    main()
