"""run-experiment: compose, check everything, then run. Torch is imported when what was typed is known to make sense."""

from __future__ import annotations

import contextlib
import math
import os
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from distsgd.runner import version
from distsgd.runner.commands import help as helps
from distsgd.runner.config import on_slurm
from distsgd.runner.configuration import one_machine
from distsgd.runner.configuration.compose import compose_all, naming
from distsgd.runner.configuration.mistakes import with_others
from distsgd.runner.configuration.short_names import in_full
from distsgd.runner.configuration.typed import settings
from distsgd.runner.errors import ConfigError
from distsgd.runner.machine import terminal, variables
from distsgd.runner.runs.folder import run_folder
from distsgd.runner.schema import Cell, ComposedCell, Config, Settings
from distsgd.runner.studies import catalogue

if TYPE_CHECKING:
    from distsgd.runner.configuration.resolve import Resolver

OF_IMAGES = ("adagrad", "inner_adamw", "sgd")
"""Optimisers that methods bring along."""


def main() -> None:
    """The command's entry point."""
    terminal.show_everything()
    variables.settle()
    try:
        sys.exit(_main(sys.argv[1:]))
    except ConfigError as error:
        print(f"run-experiment: {error}", file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)


def _main(arguments: list[str]) -> int:
    if helps.asked(arguments):
        print(helps.text(arguments), end="")
        return 0
    if "--version" in arguments:
        print(f"distsgd {version.full()}")
        return 0
    with_baseline = one_machine.FLAG in arguments
    arguments = in_full(settings([word for word in arguments if word != one_machine.FLAG]), _lines)
    asked = catalogue.asked(arguments)
    if asked and with_baseline:
        raise ConfigError(f"{one_machine.FLAG}: a study lists its own runs; leave the flag out")
    if asked and any(word.partition("=")[0] in ("--cfg", "-c") for word in arguments):
        raise ConfigError(
            "--cfg: a study is several runs; dry_run=true shows them, and --cfg job the whole of one line"
        )
    lines = [catalogue.expand(study, scale, arguments) for study, scale in asked] or [[arguments]]
    try:
        composed = [[cell for line in compose_all(each) for cell in line] for each in lines]
    except ConfigError as error:
        raise with_others(error, arguments, lambda words: compose_all(_lines(words))) from error
    if with_baseline and any(composed):
        composed.append(one_machine.baselines(arguments, composed[0]))
    if asked:
        from distsgd.runner.studies.presentation import check

        for study, _ in asked:
            check(study)
    if not any(composed):  # --cfg and the like have answered already
        return 0
    variables.check_torch()
    from distsgd.runner.launchers import local

    # An exception that is raised while torch is imported may be swallowed there, so Ctrl-C leaves without one.
    on_interrupt = signal.signal(signal.SIGINT, lambda *_: os._exit(130))
    if here := [config for each in composed for config, _ in each if not (config.launcher.on_slurm or config.dry_run)]:
        local.warm_up(here)

    from rich.console import Console

    from distsgd.runner.configuration import advice
    from distsgd.runner.configuration.resolve import Resolver
    from distsgd.runner.launchers.launch import dry_run, run_all

    console = Console(highlight=False)
    try:
        resolve = Resolver()
        resolved = [[_resolved(cell, bool(asked), resolve) for cell in each] for each in composed]
    except ConfigError as error:
        raise with_others(error, arguments, _check_some) from error
    cells = list({run_folder(cell[0]): cell for each in resolved for cell in each}.values())  # studies share some
    configs = [config for config, _ in cells]
    told = [
        line
        for (study, scale), each in zip(asked, composed, strict=False)
        for line in _about(study, scale, [config for config, _ in each])
    ]
    warned = {} if asked else {line: None for config in configs for line in advice.warnings(config)}
    if with_baseline and any(config.evaluation.every >= config.epochs for config in configs):
        warned[f"{one_machine.FLAG}: a speed-up needs evaluations during the run; set evaluation.every_steps"] = None
    for line in [*told, *announcements(configs), *warned]:
        console.print(line, soft_wrap=True, markup=False)
    signal.signal(signal.SIGINT, on_interrupt)
    if any(config.dry_run for config in configs):
        return dry_run(cells, console)
    exit_status = run_all(cells, console)
    if exit_status < 128 and not any(map(on_slurm, configs)):
        from distsgd.runner.studies.study_runs import show

        part = catalogue.narrowing(arguments)
        for (study, scale), each in zip(asked, resolved, strict=False):
            shown = show(study, scale, [config for config, _ in each], Path(configs[0]["results_dir"]), part)
            console.print(shown, soft_wrap=True, markup=False)
    return exit_status


def _lines(arguments: list[str]) -> list[list[str]]:
    """The command lines that one stands for: itself, or those of its studies."""
    asked = catalogue.asked(arguments)
    return [line for study, scale in asked for line in catalogue.expand(study, scale, arguments)] or [arguments]


def _check_some(arguments: list[str]) -> None:
    """What a command line stands for, but for the later cells of a large sweep; errors as when it is run."""
    cells = [cell for line in compose_all([[*line, "dry_run=true"] for line in _lines(arguments)]) for cell in line]
    from distsgd.runner.configuration.resolve import resolve

    for config, _ in cells[:20]:
        resolve(config)


def _resolved(cell: ComposedCell, of_a_study: bool, resolve: Resolver) -> Cell:
    config, overrides = cell
    with naming(overrides) if of_a_study else contextlib.nullcontext():
        return resolve(config), overrides


def _about(study: catalogue.Study, scale: str, cells: Sequence[Settings]) -> list[str]:
    """What a study is, and how the setting of its runs differs from that of scale=paper."""
    from distsgd.runner.studies.deviations import deviations_of, paper_setting

    differs = deviations_of(study, cells)
    told = f"scale {scale}" + (f", which differs from scale=paper in {', '.join(differs)}" if differs else "")
    setting = paper_setting(study.paper)
    return [
        f"{study.title}; {study.source}",
        *study.notes_at(scale),
        *([f"scale=paper: {setting}"] if setting else []),
        told,
    ]


def announcements(cells: list[Config]) -> list[str]:
    """What was derived rather than typed: batch sizes and learning rates, each said once."""
    from distsgd.runner.config import batch_of_lr
    from distsgd.runner.data.files import notes
    from distsgd.runner.identity import WITHOUT_TRAINING, chosen

    lines = {**notes}
    for config in cells:
        for key in config.typed:
            if config.timing_only and key.partition(".")[0] in WITHOUT_TRAINING:
                lines[f"{key}: has no effect, problem=none trains nothing"] = None
        total, optimizer = config.global_batch_size, config.optimizer
        line = f"batch {config.batch_size} per process, {total} in all"
        if not config.timing_only:
            line += f"; lr {optimizer['lr']:.4g}"
            reference, batch = optimizer.get("reference_lr"), batch_of_lr(config)
            if reference is not None and batch != 256 and optimizer["lr"] == reference * batch / 256:
                line += f" = reference_lr {reference:g} x {batch} / 256"
        lines[line] = None
        option, typed = config.choices["optimizer"], any(key.startswith("optimizer") for key in config.typed)
        if config.get("judged_by") == "loss" and option in OF_IMAGES and not typed:
            line = f"optimizer={option}: is for images, and learns little from text; add optimizer=adamw_matrices"
            lines[line] = None
        if config.asynchronous and not config.launcher.simulated:
            name = chosen(config, "algorithm")
            staged = ", and its messages are staged through the host" if config.device == "cuda" else ""
            lines[f"{name} is asynchronous: it is evaluated once all training is done{staged}"] = None
        if (slower := config["launcher"].get("slower") or 1) != 1:
            lines[
                f"emulated hosts {slower:g} times slower than asked for (launcher.slower); times are as asked for"
            ] = None
        if config.launcher.simulated:
            lines[f"virtual clock, cluster={config.choices['cluster']}: {_time_and_accuracy(config)}"] = None
        algorithm = config.algorithm
        if "then" in algorithm:
            by_steps = algorithm.get("after_steps") is not None
            key, end = ("after_steps", config.steps) if by_steps else ("epoch", config.epochs)
            if algorithm[key] >= (end or math.inf):
                name = chosen(config, "algorithm")
                lines[f"{name}: the switch at algorithm.{key}={algorithm[key]} is never reached"] = None
        for phase in config.topology.get("phases", []):
            if phase["epoch"] >= config.epochs:
                name = config.choices["topology"]
                lines[f"topology={name}: its phase from epoch {phase['epoch']} on is never reached"] = None
    return list(lines)


def _time_and_accuracy(config: Config) -> str:
    """What a virtual clock's times and the accuracies are of: "time as for ResNet-50 on V100, accuracy of mlp ..."."""
    from distsgd.runner.config import time_as_for
    from distsgd.runner.identity import chosen
    from distsgd.runner.runs.metrics import whose_score

    of = time_as_for(config)
    score = whose_score(config.get("judged_by"), chosen(config, "model"), chosen(config, "dataset"))
    if config.timing_only:
        return f"time as for {of}, no accuracy"
    return f"time as for {of}, {score}" if of else f"time and {score}"
