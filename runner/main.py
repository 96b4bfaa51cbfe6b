"""The command run-experiment: parse, plan, run, report.

Torch takes seconds to import, so it is imported only after the command line has been composed without errors.
"""

import os
import signal
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from distsgd.errors import as_typed
from distsgd.runner import version
from distsgd.runner.commands import help as helps
from distsgd.runner.commands.announcements import announcements, introduction, warnings
from distsgd.runner.config import select
from distsgd.runner.configuration import one_machine, tuning
from distsgd.runner.configuration.compose import compose_all, naming
from distsgd.runner.configuration.mistakes import with_others
from distsgd.runner.configuration.short_names import in_full
from distsgd.runner.configuration.typed import key_of, settings
from distsgd.runner.data.files import note
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.identity import chosen
from distsgd.runner.machine import terminal, variables
from distsgd.runner.machine.memory import seldom_collecting
from distsgd.runner.report.shards import refuse_unequal
from distsgd.runner.runs.folder import run_folder
from distsgd.runner.schema import Cell, Composed, ComposedCell, Config, Settings
from distsgd.runner.studies import catalogue
from distsgd.runner.studies.flags import StudyFlags, split_flags

if TYPE_CHECKING:
    from distsgd.runner.tuning.search import Search

OF_RESOURCES = ("launcher.", "recording.", "checkpoint_every", "record_every", "offload", "save_model", "tensorboard")


@dataclass
class Command:
    """A parsed command line. `composed` and `resolved` have one list for each study, or a single list without one."""

    words: list[str]
    baseline: bool
    studies: list[tuple[catalogue.Study, str]]  # each with its scale
    composed: list[list[ComposedCell]]
    resolved: list[list[Config]] = field(default_factory=list)
    flags: StudyFlags = field(default_factory=StudyFlags, kw_only=True)
    searches: list["Search"] = field(default_factory=list, kw_only=True)  # for the rates that are `tune`
    untuned: dict[int, list[Config]] = field(default_factory=dict, kw_only=True)  # by study: the runs that got no rate


def main() -> None:
    """Run the command and exit with its status."""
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
    command = parse(arguments)
    if not any(command.composed):  # Hydra has answered a flag such as --cfg
        return 0
    # Importing torch can swallow a KeyboardInterrupt, so Ctrl-C exits directly during planning.
    on_interrupt = signal.signal(signal.SIGINT, lambda *_: os._exit(130))
    try:
        cells = plan(command)
    finally:
        signal.signal(signal.SIGINT, on_interrupt)
    if any(tuning.is_open(config) for config, _ in cells):
        status = tune_and_run(command, cells)
    else:
        status = run(cells, is_brief=bool(command.studies))
    has_results = not any(config.dry_run or config.launcher.node_rank for config, _ in cells)
    if status < 128 and has_results:  # from 128 on, a signal stopped the runs
        with seldom_collecting():
            report(command)
    return status


def parse(arguments: list[str]) -> Command:
    """Compose the configurations that the command line asks for."""
    words, flags = split_flags([word for word in arguments if word != "--baseline"])
    command = parse_settings(settings(words), "--baseline" in arguments)
    if not command.studies:
        flags.refuse()
    command.composed = [flags.select(cells) for cells in command.composed]
    command.flags = flags
    return command


def parse_settings(words: list[str], baseline: bool = False) -> Command:
    """Like `parse`, for words that are already in Hydra's form. Their keys may be short names."""
    words = in_full(words, _lines)
    if studies := catalogue.asked(words):
        from distsgd.runner.studies import presentation

        require(not baseline, "--baseline", ..., "a study lists its own runs", "leave the flag out")
        shows_config = {"--cfg", "-c"} & {*map(key_of, words)}
        require(not shows_config, "--cfg", ..., "a study is several runs", "use dry_run=true to list them")
        for study, _ in studies:
            presentation.check(study)
    lines = [_of_study(study, scale, words) for study, scale in studies] or [[words]]
    try:
        composed = [_cells(each) for each in lines]
    except ConfigError as error:
        raise with_others(error, words, lambda rest: _cells(_lines(rest))) from error
    for config, _ in (cell for cells in composed for cell in cells) if studies else ():
        config["save_model"] = bool(config.save_model)  # a study has hundreds of runs
    if baseline and composed[0]:
        composed[0] += map(_provisional, one_machine.baselines(words, composed[0]))
    return Command(words, baseline, studies, composed)


def plan(command: Command) -> list[Cell]:
    """Resolve and check every configuration, announce what was derived, and return each run once."""
    variables.check_torch()
    from distsgd.runner.launchers import local

    if here := [config for cells in command.composed for config, _ in cells if _runs_here(config)]:
        local.warm_up(here)  # the workers import torch while this process does
    try:
        resolved = [_resolve(cells, name_line=bool(command.studies)) for cells in command.composed]
    except ConfigError as error:  # the first 20 cells are enough to find more mistakes
        dry = [*command.words, "dry_run=true"]
        raise with_others(error, dry, lambda rest: _resolve(_cells(_lines(rest))[:20])) from error
    command.resolved = [[config for config, _ in cells] for cells in resolved]
    runs: dict[Path, Cell] = {}
    for config, overrides in (cell for cells in resolved for cell in cells):
        if (folder := run_folder(config)) in runs:  # studies may share runs
            _refuse_idle_sweep(runs[folder][0], config)
            _note_same_graph(runs[folder][0], config)
        runs[folder] = config, overrides

    for configs in command.resolved:
        refuse_unequal(configs)
    for (study, scale), configs in zip(command.studies, command.resolved, strict=False):
        print(*introduction(study, scale, configs), sep="\n")
    configs = [config for config, _ in runs.values()]
    advice = [] if command.studies else warnings(configs, command.baseline, command.words)
    print(*announcements(configs), *advice, sep="\n", flush=True)
    return list(runs.values())


def run(cells: list[Cell], is_brief: bool = False) -> int:
    """Train, submit or only print the runs. Return the exit status. With `is_brief`, a terminal gets one bar."""
    from rich.console import Console

    from distsgd.runner.launchers.launch import dry_run, run_all

    console = Console(highlight=False)
    if any(config.dry_run for config, _ in cells):
        return dry_run(cells, console)
    return run_all(cells, console, is_brief and console.is_terminal)


def tune_and_run(command: Command, cells: list[Cell]) -> int:
    """Search for the open rates, put the chosen ones into the command's runs, and make these."""
    from rich.console import Console

    from distsgd.runner.commands.tuning import run_to_the_end, tune
    from distsgd.runner.tuning.lines import Lines
    from distsgd.runner.tuning.search import searches_of

    lines = Lines(command.words, command.baseline)
    command.searches = searches_of(cell for cell in cells if tuning.is_open(cell[0]))
    status = tune(command.searches, lines)
    if status >= 128:
        return status
    tuned = [(cell, each.final(cell[1])) for each in command.searches if each.best for cell in each.cells]
    finals = {run_folder(config): [cell] for ((config, _), _), cell in zip(tuned, lines.runs(tuned), strict=True)}

    def settled(config: Config, words: list[str]) -> list[Cell]:
        return finals.get(run_folder(config), []) if tuning.is_open(config) else [(config, words)]

    for number, (configs, composed) in enumerate(zip(command.resolved, command.composed, strict=True)):
        own = [cell for config, (_, words) in zip(configs, composed, strict=True) for cell in settled(config, words)]
        command.untuned[number] = [config for config in configs if not settled(config, [])]
        command.resolved[number] = [config for config, _ in own]
        command.composed[number] = [(Composed(config), words) for config, words in own]
    if not (ready := [cell for each in cells for cell in settled(*each)]):
        return status
    if any(config.dry_run for config, _ in ready):
        return max(status, run(ready))
    return max(status, run_to_the_end(ready, Console(highlight=False), is_brief=True))


def report(command: Command) -> None:
    """Print the table of each study or tuned sweep, save its figures, and name the runs that they lack."""
    if not (command.studies or command.searches):
        return
    from distsgd.runner.commands.tuning import show_searches
    from distsgd.runner.studies import missing
    from distsgd.runner.studies.figure_files import file_suffix
    from distsgd.runner.studies.of_sweep import study_of
    from distsgd.runner.studies.study_runs import show, unfinished

    part = catalogue.narrowing([*command.words, *(f"only.{each}" for each in command.flags.where)])
    studies = command.studies or [(study_of(command.words, [each.cells[0] for each in command.searches]), "")]
    for number, ((study, scale), configs, cells) in enumerate(
        zip(studies, command.resolved, command.composed, strict=True)
    ):
        if not configs:  # their searches have not ended
            continue
        results_dir = Path(configs[0].results_dir).expanduser()
        shown = show(study, scale, configs, results_dir, part, command.flags.size, command.untuned.get(number, ()))
        lacking = unfinished([(config, words) for config, (_, words) in zip(configs, cells, strict=True)])
        lines = [
            shown,
            shown and missing.sentence(study.name, lacking, len({*map(run_folder, configs)}) - len(lacking)),
        ]
        if lacking and configs[0].launcher.on_slurm:
            lines.append("When jobs have finished, repeat this command for the table and the figures.")
        print(*filter(None, lines), sep="\n", flush=True)
    first, scale = studies[0]
    for line in show_searches(command.searches, first.stem + file_suffix(scale, part)):
        print(line)


def _refuse_idle_sweep(one: Config, other: Config) -> None:
    """Refuse a swept setting that gives the same run twice, because one of its values would be lost."""
    for key in (key for key in one.typed if key in other.typed and key.startswith(OF_RESOURCES)):
        first, last = (as_typed(select(config, key)) for config in (one, other))
        remedy = "type a command with its own results_dir for each"
        if key == "recording.tracker":
            remedy = "choose one; to copy the finished run to another tracker, repeat the command with that one"
        require(first == last, key, f"{first},{last}", "cannot be swept, because both values give the same run", remedy)


def _note_same_graph(one: Config, other: Config) -> None:
    first, last = (chosen(config, "topology") for config in (one, other))
    if first != last:
        note(f"topology={first},{last}: these are the same graph, so they share their runs and one name in tables")


def _runs_here(config: Settings) -> bool:
    return not (config.launcher.on_slurm or config.dry_run)


def _lines(words: list[str]) -> list[list[str]]:
    """Return the lines of the studies that a command line asks for, or else the line itself."""
    lines = [line for study, scale in catalogue.asked(words) for line in _of_study(study, scale, words)]
    return lines or [words]


def _of_study(study: catalogue.Study, scale: str, words: list[str]) -> list[list[str]]:
    """Return the lines of a study. Those of a user may have short names of keys."""
    lines = catalogue.expand(study, scale, words)
    return [in_full(line, lambda rest: [rest]) for line in lines] if study.folders else lines


def _cells(lines: list[list[str]]) -> list[ComposedCell]:
    return [_provisional(cell) for cells in compose_all(lines) for cell in cells]


def _provisional(cell: ComposedCell) -> ComposedCell:
    tuning.make_provisional(cell[0])
    return cell


def _resolve(cells: list[ComposedCell], name_line: bool = False) -> list[Cell]:
    from distsgd.runner.configuration.resolve import Resolver

    resolve, resolved = Resolver(), []
    for config, overrides in cells:
        with naming(overrides, name_line):
            resolved.append((resolve(config), overrides))
    return resolved
