"""Runs other people's programs unchanged: alone, with DDP, and under `distsgd join` with a kill. Then compares them.

    python scripts/check_programs.py CHECKOUTS WORK --output results/checks/programs.md
    python scripts/check_programs.py CHECKOUTS WORK --start --output results/checks/programs_split.md

It needs no network, and exits with 1 if a result is wrong. programs/rows.py lists the programs. CHECKOUTS holds:

    accelerate/, diffusers/, evaluate/, pytorch-lightning/, sentence-transformers/, transformers/,
    examples/ (PyTorch's), minGPT/, nanoGPT/, pytorch-image-models/, tutorials/ (PyTorch's), vision/
                               their repositories; only the examples and evaluate's metrics are used
    packages/common/           what the programs import and this Python lacks, such as diffusers, evaluate and minGPT.
                               Lightning's example needs a jsonargparse below 5
    packages/old-accelerate/   Accelerate 0.34
    packages/audio/            datasets 3.6 and librosa, which read audio without FFmpeg
    packages/llamafactory/     LLaMA-Factory, the versions that it requires, and kernels 0.12
    packages/ultralytics/      ultralytics, and what it imports. Only --start runs it, minGPT and the tutorial

WORK/PROGRAM/{alone,ddp,join,start}/ holds each machine's log, files and recorded steps. Only the last two are
repeated. Delete WORK after changing programs/inputs.py or the recorder.
"""

import argparse
import importlib.metadata
import signal
import sys
from pathlib import Path

from programs.checkouts import Checkouts
from programs.comparison import Finding, check_ddp, compare, compare_split
from programs.processes import RunError
from programs.records import read_machine
from programs.report import is_right, report, verdict
from programs.rows import PROGRAMS
from programs.runs import Runs


def check(runs: Runs, flags: list[str] | None) -> dict[str, Finding]:
    """Without `flags` for `join`, run the program only alone and with DDP."""
    findings = {}
    column = "steps alone"
    try:
        steps = sum(len(life.steps) for life in read_machine(runs.alone()).lives)
        findings[column] = Finding(steps > 0, str(steps))
        column = "steps with DDP"
        has_ddp = bool(runs.program.ddp_start)
        is_like_ddp = has_ddp and runs.program.is_like_ddp
        ddp = read_machine(runs.ddp() if has_ddp else runs.alone())
        findings[column] = check_ddp(ddp, ends_equal=is_like_ddp) if has_ddp else Finding(True, "not run")
        if flags is not None and is_right(findings):
            column = "steps with join"
            run = runs.join(flags)
            machines = read_machine(run, 0), read_machine(run, 1)
            findings |= compare(ddp, *machines, stops_early=runs.program.stops_early, is_like_ddp=is_like_ddp)
    except RunError as error:
        findings[column] = Finding(False, str(error))
    return findings


def check_split(runs: Runs, flags: list[str] | None) -> dict[str, Finding]:
    try:
        alone = read_machine(runs.alone())
        run = runs.join(flags or [], "start")
    except RunError as error:
        return {"steps with start": Finding(False, str(error))}
    found = compare_split(alone, read_machine(run, 0), read_machine(run, 1), stops_early=runs.program.stops_early)
    return {"steps alone": Finding(True, str(len(alone.lives[0].steps)))} | found


def parse_arguments() -> argparse.Namespace:
    names = [program.name for program in PROGRAMS]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("checkouts", type=Path)
    parser.add_argument("work", type=Path)
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="NAME", help=", ".join(names))
    parser.add_argument("--method", help="by default local_sgd with period=4")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="passed on to join")
    parser.add_argument("--no-join", action="store_true", help="run the programs only alone and with DDP")
    parser.add_argument("--start", action="store_true", help="compare a split batch with the run alone instead")
    parser.add_argument("--limit-s", type=float, default=900, help="the time limit of each run (default: 900)")
    parser.add_argument("--output", type=Path, help="also write the tables to this file")
    return parser.parse_args()


def main() -> int:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the programs end too
    checkouts = Checkouts(arguments.checkouts.resolve())
    programs = [program for program in PROGRAMS if program.name in arguments.only]
    if arguments.start:
        programs = [program.for_start() for program in programs]
    else:
        programs = [program for program in programs if not program.only_start]
    if missing := {each for program in programs for each in checkouts.missing(program)}:
        sys.exit(f"Cannot find {', '.join(sorted(missing))}. See --help for the folder of checkouts.")
    flags = ["--method", arguments.method] if arguments.method else ["--method", "local_sgd", "--set", "period=4"]
    if arguments.start:  # by their speeds, a second machine could not help such tiny models
        flags = ["--method", arguments.method or "allreduce", "--set", "quotas=[1,1]"]
    flags += [word for setting in arguments.set for word in ("--set", setting)]
    results = {}
    for program in programs:
        runs = Runs(program, checkouts, arguments.work.resolve(), arguments.limit_s)
        results[program.name] = (check_split if arguments.start else check)(runs, None if arguments.no_join else flags)
        wrong = [f"{column}: {each.text}" for column, each in results[program.name].items() if not each.is_right]
        print(f"{runs.work / program.name}:", "; ".join(wrong) or verdict(results[program.name]), file=sys.stderr)
    setup = f"Tiny models on CPUs, with torch {importlib.metadata.version('torch')} and `{' '.join(flags)}`."
    text = report(setup, results, {program.name: checkouts.versions(program) for program in programs})
    print(text, end="")
    if arguments.output:
        arguments.output.write_text(text)
    return 0 if all(map(is_right, results.values())) else 1


if __name__ == "__main__":
    sys.exit(main())
