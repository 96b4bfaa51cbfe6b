"""`experiments plan`: what each method would take on a cluster, before anything is rented or run."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

from distsgd.runner import quantities
from distsgd.runner.commands.options import Format, text_of, user_errors
from distsgd.runner.configuration.typed import settings, without_folders
from distsgd.runner.errors import ConfigError

BITS_A_SECOND = re.compile(r"(bits?(/s|ps)?|bps|b?/s)\s*$", re.IGNORECASE)
BYTES_A_SECOND = re.compile(r"B(ps|/[sS])\s*$")
INTERVALS = "1,10,100,500"
FIGURES = (".png", ".pdf", ".svg")
LEAST_BITS = 1e6
LEAST_PARAMETERS = 1000


def quantity(text: str, option: str, example: str, unit: str = "") -> float:
    """A number as people write it: 30M, 1.5e9, 10 Gbit/s.

    Args:
        unit: that it is in, for the message.

    Raises:
        ConfigError: it is none, or not above 0.
    """
    number = BITS_A_SECOND.sub("", text).strip()
    if BYTES_A_SECOND.search(text):
        raise ConfigError(f"{option} {text}: B means bytes; write it in bits a second (8 times as many), such as 1G")
    value = quantities.parse(number)
    if value is None and (written := quantities.without_commas(number)):
        raise ConfigError(f"{option} {text}: decimals need a point, not a comma; write {written}")
    if not value:
        raise ConfigError(f"{option} {text}: must be a number above 0{unit and f', in {unit}'}, such as {example}")
    return float(value)


def _message_bytes(parameters: str) -> int:
    """Of a network with so many parameters, in float32.

    Raises:
        ConfigError: it is no number, or too small a one for a network.
    """
    count = quantity(parameters, "--parameters", "30M")
    if count < LEAST_PARAMETERS:
        raise ConfigError(f"--parameters {parameters}: is too small for a network; write 30M for 30 million")
    return round(4 * count)


def _checked(typed: Sequence[str], nodes: int, figure: Path, methods: str | None) -> list[str]:
    """What is typed for the cluster and the methods, with what is left open.

    Raises:
        ConfigError: it is no setting of a cluster, or there is no such option, or no such kind of figure.
    """
    words, folders = without_folders([*typed])
    names_one = any(word.startswith("algorithm._target_=") for word in words)
    for word in words:
        if word.startswith("-"):
            raise ConfigError(f"{word}: there is no such option; `experiments plan --help` lists them")
        if word.startswith("algorithm=") or (word.startswith("algorithm") and methods is None and not names_one):
            raise ConfigError(
                f"{word}: name methods with --methods, and their steps between two meetings with --intervals"
            )
    if figure.suffix.lower() not in FIGURES or figure.is_dir():
        raise ConfigError(f"--figure {figure}: must be a file that ends in {', '.join(FIGURES)}")
    usual = {"cluster": "10gbe", "gpus_per_node": "1", "nodes": str(nodes)}
    keys = {word.partition("=")[0] for word in words}
    words += [f"{key}={value}" for key, value in usual.items() if key not in keys]
    return settings([*words, *(f"--config-dir={folder}" for folder in folders)])


def _length(steps: str | None, samples: str | None, batch: str | None) -> float | None:
    """Steps of the whole training; where samples are given, those that one machine alone would take.

    Raises:
        ConfigError: it is said twice, or by half.
    """
    if samples is None and batch is None:
        return None if steps is None else quantity(steps, "--steps", "100k")
    if steps is not None or samples is None or batch is None:
        raise ConfigError("--samples and --batch go together, such as --samples 115M --batch 256, without --steps")
    return quantity(samples, "--samples", "115M") / quantity(batch, "--batch", "256")


def plan(
    typed: Annotated[
        list[str] | None, typer.Argument(help="What run-experiment takes: cluster=mine cost=resnet50_v100 ...")
    ] = None,
    nodes: Annotated[int, typer.Option(help="Machines.", min=2, max=4096)] = 8,
    bandwidth: Annotated[
        str | None, typer.Option(help="Between them, in bits a second: 1G, 100M.", show_default="the cluster's")
    ] = None,
    parameters: Annotated[str | None, typer.Option(help="Of the model: 30M, 7B.", show_default=False)] = None,
    seconds: Annotated[
        float | None, typer.Option(help="That a step takes on one machine.", show_default="measured here, of model=...")
    ] = None,
    methods: Annotated[str | None, typer.Option(help="Names, such as sgp,diloco.", show_default="all")] = None,
    intervals: Annotated[str, typer.Option(help="Steps between two meetings, where some are taken alone.")] = INTERVALS,
    steps: Annotated[str | None, typer.Option(help="Of the whole training: 100k.", show_default=False)] = None,
    samples: Annotated[
        str | None,
        typer.Option("--samples", "--tokens", help="The same in samples or tokens, with --batch.", show_default=False),
    ] = None,
    batch: Annotated[str | None, typer.Option(help="Of these, in a step of one machine.", show_default=False)] = None,
    price_per_hour: Annotated[float | None, typer.Option(help="Of one machine.", show_default=False)] = None,
    watts: Annotated[float | None, typer.Option(help="Of one machine.", show_default=False)] = None,
    table_format: Annotated[Format, typer.Option("--format", help="How to write it.")] = Format.terminal,
    figure: Annotated[Path, typer.Option(help="The share of computing against the bandwidth.")] = Path("plan.png"),
) -> None:
    """What each method would take on a cluster: time a step, the bandwidth that it needs, hours and money.

    experiments plan --nodes 8 --bandwidth 1G --parameters 30M --seconds 0.1 --steps 100k --price-per-hour 2
    """
    with user_errors():
        from distsgd.runner.planning import plan as planning
        from distsgd.runner.planning.measuring import measured
        from distsgd.runner.report.figures import save

        words, told = _checked(typed or (), nodes, figure, methods), []
        for option, value in {"--seconds": seconds, "--price-per-hour": price_per_hour, "--watts": watts}.items():
            if value is not None and not 0 < value < math.inf:
                raise ConfigError(f"{option} {value:g}: must be a number above 0")
            if value is not None and steps is None and samples is None and option != "--seconds":
                raise ConfigError(f"{option} {value:g}: of how long a training? Add --steps, such as --steps 100k")
        length = _length(steps, samples, batch)
        if bandwidth is not None:
            bits = quantity(bandwidth, "--bandwidth", "1G", "bits a second")
            if bits < LEAST_BITS:
                raise ConfigError(f"--bandwidth {bandwidth}: must be {LEAST_BITS / 1e6:g}M or more, in bits a second")
            words.append(f"cluster.inter.bandwidth={bits / 8}")
        nbytes = None if parameters is None else _message_bytes(parameters)
        if not any(word.startswith("cost=") for word in words):
            if seconds is None or nbytes is None:
                own = measured(words)
                told.append(f"measured here: {own.parameters:,} parameters, {1e3 * own.seconds:.3g} ms a gradient")
                seconds, nbytes = seconds or own.seconds, nbytes or 4 * own.parameters
            words = [word for word in words if word.partition("=")[0].partition(".")[0] not in ("model", "dataset")]
            words += [f"cost.message_bytes={nbytes}", f"cost.seconds_per_gradient={seconds}"]
        every = sorted({quantity(each, "--intervals", INTERVALS) for each in intervals.split(",")})
        if not all(each.is_integer() for each in every):
            raise ConfigError(f"--intervals {intervals}: must be whole numbers of steps, such as {INTERVALS}")
        chosen = [name.strip() for name in methods.split(",")] if methods else None
        left_out: dict[str, list[str]] = {}
        ways = planning.ways(words, chosen, [*map(int, every)], left_out)
        config = ways[0].asked.config
        if length is not None and samples is not None:
            length /= config.nodes  # which share them
        budget = planning.Budget(length, price_per_hour, watts)
        link = planning.speed(config.cluster["inter"]["bandwidth"])
        title = (
            f"{config.nodes} nodes on links of {link}, {1e3 * ways[0].asked.gradient_s:g} ms a gradient, "
            f"messages of {config.cost['message_bytes'] / 1e6:g} MB"
        )
        for line in told:
            typer.echo(line, err=True)
        made = planning.table(ways, config.nodes, budget, title, left_out)
        typer.echo(text_of(made, table_format), nl=False)
        save(planning.figure(ways, title), figure)
        typer.echo(figure, err=True)
