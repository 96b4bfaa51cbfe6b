"""What was typed with the release: its own code runs this file, with its own tree first on `sys.path`, where
its packages have the names that they had.

    python typed.py RECORD       in a folder with a user's own files, below which the runs come to lie

writes into RECORD where each command line's runs belong, and what the release's commands said of those that it has
made. The tests ask today's code for the same.
"""

from __future__ import annotations

import contextlib
import io
import json
import re
import sys
from collections.abc import Callable, Iterator
from itertools import cycle
from pathlib import Path
from typing import Any

VIRTUAL = ("launcher=simulated", "device=cpu", "nodes=4")
PRESET = ("experiment=my_preset", "--config-dir", "conf")
LOCAL = ("launcher=local", "device=cpu", "nodes=2", "model.hidden=[16]", "batch_size=32", "epochs=4")
RUNS = {
    "synchronous": (*LOCAL, "algorithm=sgp", "algorithm.overlap=1", "algorithm.merge=exact", "checkpoint_every=30"),
    "asynchronous": (*LOCAL, "algorithm=easgd", "algorithm.tau=3", "checkpoint_every=30"),
    "virtual": ("-m", *VIRTUAL, "model.hidden=[16]", "epochs=2", "algorithm=allreduce,adpsgd", "seed=0,1"),
    "time only": (*VIRTUAL, "problem=none", "cost=resnet50_v100", "epochs=1", "algorithm=sgp"),
    "own": (*PRESET, "launcher=local", "checkpoint_every=5"),
    "own, virtual": (*PRESET, "launcher=simulated", "cluster=slow"),
}
"""The command lines whose runs the release has made."""
REPORTS = {
    "list": ("list", "--format", "json"),
    "table": ("table", "--mixed", "--format", "json"),
    "curves": ("curves",),
}
"""What `experiments` was asked about them."""


def options(group: str, *without: str) -> list[str]:
    """The choice of each option of a group."""
    from runner.config import conf_dir

    return [f"{group}={path.stem}" for path in sorted((conf_dir() / group).glob("*.yaml")) if path.stem not in without]


def every_option() -> Iterator[list[str]]:
    """Lines that have, together, each option of each group but those whose data would have to be there."""
    images = ("dataset=synthetic", "dataset.train_samples=512", "dataset.test_samples=4")
    of_any_method = (
        options("model", "resnet50", "googlenet_cifar"),  # as the others, but seconds to build
        options("cluster", "none", "nvlink_node"),
        options("cost"),
        options("schedule"),
    )
    of_synchronous_ones = (options("optimizer"), options("sampling"))
    for algorithm, *row in zip(options("algorithm"), *map(cycle, of_any_method), strict=False):
        yield [*VIRTUAL, *images, algorithm, *row]
    for topology, *row in zip(options("topology", "none"), *map(cycle, of_synchronous_ones), strict=False):
        yield [*VIRTUAL, "algorithm=sgp", topology, *row]
    yield ["launcher=local", "algorithm=sgp", "backend=gloo", "device=cpu"]
    yield ["launcher=local", "algorithm=downpour", "server.shards=2", "server.placement=own", "device=cpu"]
    gossip = ("algorithm.base._target_=algorithms.sgp.SGP", "topology=one_peer_exponential")
    yield [*VIRTUAL, "algorithm=diloco", "algorithm.outer_momentum=0.5", *gossip]
    yield [*VIRTUAL, "algorithm=slowmo", *gossip, "+algorithm.base.overlap=1"]
    yield ["-m", *VIRTUAL, "algorithm=hier_avg", "seed=3", "evaluation.every=0.5", "optimizer.lr=0.01,0.02"]


def of_studies(without_fashion_mnist: bool) -> Iterator[list[str]]:
    """A cell of studies' lines for each choice, each key and each list that occurs in any of them."""
    from runner import studies

    seen: set[str] = set()
    instead = ["dataset=synthetic", "dataset.shape=[1,8,8]"] if without_fashion_mnist else []
    for study, scale in ((studies.load(name), scale) for name in studies.names() for scale in ("virtual", "laptop")):
        for line in study.commands(scale) if scale in study.lines else ():
            words = [word if re.search(r"[\[{]", word) else word.partition(",")[0] for word in line]
            kinds = {re.sub(r"=[\d.]+$", "", word) for word in words}
            if not kinds <= seen:
                seen |= kinds
                yield [*words, *(instead if scale == "virtual" else [])]


def said(command: Callable[[], Any], *arguments: str) -> str:
    """What a command prints, typed with these arguments.

    Raises:
        RuntimeError: its exit status is not 0.
    """
    typed, sys.argv = sys.argv, ["command", *arguments]
    try:
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            command()
    except SystemExit as end:
        if end.code:
            raise RuntimeError(f"{arguments}: exit status {end.code}: {printed.getvalue()}") from end
    finally:
        sys.argv = typed
    return printed.getvalue()


def main(record: Path) -> None:
    from runner.build import ConfigError
    from runner.composing import compose_all
    from runner.prepare import resolve
    from runner.results import run_folder

    from runner import experiments
    from runner import main as run_experiment
    from runner.data import prepare

    try:
        prepare({"_target_": "runner.data.fashion_mnist.fashion_mnist"})
        missing = False
    except ConfigError:
        missing = True
    lines = [*every_option(), *of_studies(missing)]
    content = {
        "code": run_experiment.__file__,
        "lines": lines,
        "where": [[str(run_folder(resolve(config))) for config, _ in cells] for cells in compose_all(lines)],
        "runs": {name: said(run_experiment.main, *line) for name, line in RUNS.items()},
        "reports": {name: said(experiments.main, *line) for name, line in REPORTS.items()},
    }
    record.write_text(json.dumps(content))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
