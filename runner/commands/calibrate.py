"""`experiments calibrate`: what a cluster file needs, measured where runs take place.

Ordinary runs measure it, by whatever launcher is typed: one of the user's own configuration, whose iterations less
their waits are what the virtual clock takes as compute, and some of `runner.runtimes.probes`. Of each step the shortest
wait is that of the worker who came last: it is for the operation alone.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator, Sequence
from datetime import datetime
from pathlib import Path
from typing import Annotated, Any

import typer

from distsgd.runner.commands.options import user_errors
from distsgd.runner.configuration.short_names import in_full
from distsgd.runner.configuration.typed import settings, without_folders
from distsgd.runner.errors import ConfigError
from distsgd.runner.runs.files import read_rows
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.schema import Config

PROBES = {"exchange": "Exchanges", "all-reduce": "Reductions"}
LENGTHS = (1, 1_000_000, 4_000_000)
"""Of vectors, 4 bytes a number: latencies show in the first, bandwidths in the others."""
PROBE = ("dataset=digits", "model=mlp", "model.hidden=[16]", "batch_size=8")
OF_THE_MACHINES = {
    *("nodes", "gpus_per_node", "launcher", "cluster", "failures", "device", "backend", "threads_per_worker"),
}
OF_LENGTH = {"steps", "epochs", "tokens", "evaluation", "results_dir", "rerun", "record_every", "warmup_iterations"}
WARM_UP = 5
TRIES = 4


def calibrate(
    name: Annotated[str, typer.Argument(help="Of the cluster: cluster=NAME.")],
    typed: Annotated[
        list[str] | None, typer.Argument(help="What run-experiment takes: nodes=8 algorithm=sgp ...")
    ] = None,
    directory: Annotated[Path, typer.Option(help="DIR of --config-dir DIR.")] = Path("calibrated"),
    steps: Annotated[int, typer.Option(help="Of each run.", min=2 * WARM_UP)] = 40,
) -> None:
    """Measure a cluster for the virtual clock, and write its file.

    experiments calibrate mine nodes=4 launcher=slurm algorithm=sgp model=resnet18 dataset=cifar10
    """
    with user_errors():
        from distsgd.runner.cluster.calibration import cluster_file, fit_compute, fit_link, operation_s

        words, folders = without_folders(in_full(settings(typed or ()), lambda line: [line]))
        words = [word for word in words if _group(word) not in OF_LENGTH]
        machines = [word for word in words if _group(word) in OF_THE_MACHINES]
        common = [f"steps={steps}", "record_every=1", "evaluation.own=end"]
        common += [f"--config-dir={folder}" for folder in folders]
        nodes = _nodes([*words, *common])
        results = directory / "measured" / f"{name}-{datetime.now():%Y-%m-%dT%H-%M-%S}"
        [(config, folder)] = _run([*words, *common], results / "own")
        links = {}
        for kind, probe in PROBES.items():
            method = f"algorithm._target_=distsgd.runner.runtimes.probes.{probe}"
            lengths = f"+algorithm.length={','.join(map(str, LENGTHS))}"
            for again in range(TRIES):  # something else may have kept the machine busy
                runs = _run(["-m", *machines, *PROBE, method, lengths, *common], results / kind / str(again))
                seconds = {4 * its["algorithm"]["length"]: _operation_s(RunFolder(there)) for its, there in runs}
                try:
                    link = links[kind] = fit_link(kind, nodes, seconds)
                    break
                except RuntimeError as error:
                    if again == TRIES - 1:
                        raise LookupError(str(error)) from error
            typer.echo(f"{kind}: latency {1e6 * link.latency_s:.0f} us, bandwidth {link.bandwidth / 1e6:.0f} MB/s")
            for nbytes, measured_s in sorted(seconds.items()):
                told = f"fitted {1e3 * operation_s(kind, nodes, nbytes, link):8.3f}"
                typer.echo(f"  {nbytes / 1e6:9.3f} MB   measured {1e3 * measured_s:8.3f} ms   {told}")
        compute = fit_compute(_columns(RunFolder(folder), "compute_s", "data_s"))
        typer.echo(f"compute: {1e3 * compute.seconds:.3f} ms an iteration, sigma {compute.sigma:.2f}")
        choices = config.choices
        about = [
            f"Measured by `experiments calibrate` on {nodes} nodes, launcher={config.launcher.kind}:",
            f"{choices['algorithm']}, {choices['model']} on {choices['dataset']}, batch {config.batch_size}.",
        ]
        text = cluster_file(about, links["exchange"], compute, links["all-reduce"], config.gpus_per_node)
        path = directory / "cluster" / f"{name}.yaml"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        typer.echo(f"{path} is written: launcher=simulated cluster={name} --config-dir {directory}")


def _group(word: str) -> str:
    return word.lstrip("+-~").partition("=")[0].partition(".")[0]


def _nodes(typed: list[str]) -> int:
    """How many nodes what is typed has.

    Raises:
        ConfigError: it cannot run, or has no messages between nodes.
    """
    from distsgd.runner.configuration.compose import compose
    from distsgd.runner.configuration.resolve import resolve

    [(composed, _), *_] = compose([*typed, "dry_run=true"])
    config = resolve(composed)
    if config.nodes < 2 or config.gpus_per_worker != config.gpus_per_node:
        raise ConfigError(
            f"nodes={config.nodes} gpus_per_node={config.gpus_per_node}: messages are measured between nodes "
            "that are one worker each; use two or more, and algorithm.worker=node"
        )
    return config.nodes


def _run(typed: Sequence[str], results: Path) -> list[tuple[Config, Path]]:
    """Run what is typed to its end, wherever that takes place; the configurations, and where the runs are."""
    _type("main", *typed, f"results_dir={results}")
    folders = sorted(results.glob("runs/*/*"))
    if not all(RunFolder(folder).summary_file.exists() for folder in folders):  # they are queued
        _type("experiments", "wait", "--results-dir", str(results))
    return [(RunFolder(folder).config(), folder) for folder in folders]


def _type(module: str, *words: str) -> None:
    command = [sys.executable, "-c", f"from distsgd.runner.{module} import main; main()", *words]
    if (status := subprocess.run(command, stdin=subprocess.DEVNULL).returncode) != 0:
        raise typer.Exit(status)


def _columns(run: RunFolder, *names: str) -> Any:
    """(processes, iterations) the sum of these columns, without the warm-up."""
    import numpy as np

    each = [[sum(row[name] for name in names) for row in rows] for rows in _rows(run)]
    length = min(map(len, each))
    return np.array([values[WARM_UP:length] for values in each])


def _rows(run: RunFolder) -> Iterator[list[dict[str, float]]]:
    for path in sorted(run.path.glob("rank-*.jsonl")):
        yield [*read_rows(path)]


def _operation_s(run: RunFolder) -> float:
    """Seconds of a step's only operation: what the worker waited who came last."""
    import numpy as np

    return float(np.median(_columns(run, "wait_s").min(axis=0)))
