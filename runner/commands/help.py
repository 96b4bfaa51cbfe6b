"""`run-experiment --help`. Hydra's own help takes twice as long and does not explain the options."""

import shutil
import textwrap

from distsgd.core.conf.yaml_files import IN_A_FOLDER
from distsgd.runner.request import catalogue
from distsgd.runner.request.request import Request
from distsgd.runner.settings.config import conf_dir

OPENING = """\
run-experiment trains one model on many workers with the method that you choose, and records the results.

Try
  run-experiment algorithm=sgp nodes=4
  run-experiment algorithm=sgp nodes=4 dataset=fashion_mnist model=lenet epochs=5
  run-experiment -m algorithm=allreduce,dpsgd,sgp nodes=2,4 seed=0,1       a sweep: every combination
  run-experiment algorithm=sgp nodes=4 --baseline                          also one machine, for comparison
  run-experiment algorithm=sgp nodes=32 launcher=simulated cluster=10gbe   a simulated cluster
  run-experiment experiment=sgp/scaling                                    reproduce a figure of a paper
  run-experiment algorithm=mine:Method model=mine:Net                      your own classes, from mine.py
  run-experiment -m algorithm=dpsgd,sgp seed=0,1,2 optimizer.lr=tune       each method at its own best rate
  experiments table                                                        show the results
"""
CLOSING = """\
Set (key=value)
  nodes=4  gpus_per_node=1  epochs=10  batch_size=32 (per process)  seed=0  device=auto|cpu|cuda  results_dir=results
  rerun=true runs a finished run again; evaluation.every=5 evaluates every 5 epochs, 0.25 four times an epoch
  server.shards=2 server.placement=own for methods with a parameter server; algorithm.budget=equal for asynchronous ones
  settings inside a group: algorithm.overlap=1  optimizer.lr=0.1  schedule.warmup_epochs=5

A SLURM cluster (launcher=slurm, the default where sbatch is found): submits the jobs and returns
  launcher.partition=gpu  launcher.time=12:00:00  launcher.account=mine  launcher.mem=64G
  -m ... launcher.array_parallelism=8     runs that need the same resources form one job array
  dry_run=true            print the job script and check it with sbatch; with any launcher, nothing is written
  DISTSGD_CONFIG_DIR=DIR  DISTSGD_LAUNCHER=mycluster      make DIR/launcher/mycluster.yaml the default launcher

A virtual cluster (launcher=simulated): real gradients and simulated time, in one process
  cluster=cloud_10g       links and compute: cluster.inter.bandwidth=5e8  cluster.compute.slow='{3: 2.0}'
  cost=resnet50_v100_fp32 use another model's compute time and message size; cost.overlap_backward=false
  cost.compress_on=cpu    the time to compress: cpu (measured), gpu (an estimate, as in a GPU's cost) or null
  failures.plan='[{worker: 3, dies_at_s: 12, returns_at_s: 20}]'  failures.timeout_s=60
  problem=none            simulate only the time, on any number of nodes; needs a cost
  problem.batched=false   train one worker at a time: slower, but with the bits of real processes

An emulated cluster (launcher=emulated): real processes on this machine over rate-limited links; takes cluster and cost
  cluster.inter.bandwidth=1.25e7    100 Mbit/s; `experiments doctor` says whether the kernel allows it
"""
FLAGS = {  # the manual's site shows these too
    "-m, --multirun": "run every combination of comma-separated values, as in seed=0,1",
    "--baseline": "add a run on one machine, for comparison",
    "--where KEY=VALUE": "select some of a study's runs, as in --where nodes=4,8; repeatable",
    "--size WIDTHxHEIGHT": "the size of a study's figures in inches, such as 3.3x2.4",
    "--config-dir DIR": "add options of your own, such as DIR/algorithm/mine.yaml",
    "--cfg job": "print the whole configuration with every key, and run nothing",
    "-sc install=bash": 'tab completion, after: eval "$(run-experiment -sc install=bash)"',
    "--help": "list the methods, topologies, datasets, studies and all other options",
    "--hydra-help": "list Hydra's own flags",
}
FIRST = ("algorithm", "topology", "dataset", "model", "launcher", "cluster", "cost", "failures", "experiment")


def asked(arguments: list[str]) -> bool:
    return bool({"--help", "-h"} & set(arguments)) or arguments == ["help"]


def text(arguments: list[str]) -> str:
    """Return the help, including the options in the user's folders."""
    folders = [conf_dir(), *Request.of(arguments).option_folders()]
    groups = {path.name for folder in folders if folder.is_dir() for path in folder.iterdir() if path.is_dir()}
    order = [group for group in FIRST if group in groups] + sorted(groups - set(FIRST))
    width = min(shutil.get_terminal_size().columns, 120)
    indent = 2 + max(map(len, order), default=0) + 2
    lines = []
    for group in order:
        options = sorted({path.stem for folder in folders for path in (folder / group).glob(IN_A_FOLDER)})
        heading = f"  {group}".ljust(indent)
        lines += textwrap.wrap(heading + ", ".join(options), width, subsequent_indent=" " * indent)
    known = textwrap.wrap(
        ", ".join(catalogue.names(Request.of(arguments).option_folders())),
        width,
        initial_indent="  ",
        subsequent_indent="  ",
    )
    about = "Papers (experiment=study, with scale=virtual, laptop, timing or paper): the runs behind a table or figure"
    flags = (f"  {flag:<22}{meaning}" for flag, meaning in FLAGS.items())
    return "\n".join([OPENING, "Choose (group=option)", *lines, "", about, *known, "", CLOSING, "Flags", *flags])
