"""The command run-experiment: parse, plan, launch, report.

Torch takes seconds to import, so it is imported only after the command line has been composed without errors.
"""

import os
import signal
import sys

from distsgd.runner.commands import help as helps
from distsgd.runner.errors import ConfigError
from distsgd.runner.machine import shortage, terminal, variables
from distsgd.runner.request.parsing import parse
lazy from distsgd.runner import version
lazy from distsgd.runner.commands.running import launch, prepare, report


def main() -> None:
    """Run the command and exit with its status."""
    terminal.show_everything()
    variables.settle()
    try:
        with shortage.ending_in_one_line("run-experiment"):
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
    request = parse(arguments)
    # Importing torch can swallow a KeyboardInterrupt, so Ctrl-C exits directly during planning.
    on_interrupt = signal.signal(signal.SIGINT, lambda *_: os._exit(130))
    try:
        plan = prepare(request)
    finally:
        signal.signal(signal.SIGINT, on_interrupt)
    records = launch(plan)
    report(plan, records)
    return records.status
