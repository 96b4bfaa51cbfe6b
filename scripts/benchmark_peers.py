"""Measure the memory and CPU time of distsgd beside torch, torchft and hand-written loops.

    python scripts/benchmark_peers.py [ROWS] [--model mlp|large|transformer] [--fsdp] [--write]

Two workers train with fused AdamW on the loopback interface.
torchft's rows need `pip install torchft 'opentelemetry-sdk==1.39.*'`; torchft 0.2.0 does not import with 1.46.

Memory is resident memory in multiples of the float32 model, or of one shard with --fsdp. Training alone takes 4.
The transformer needs more, because the backward pass holds several gradients of its tied embedding at once.

held        after a backward pass, between two outer steps
peak        the largest of the following phases. The peers only go through the first three
start       wrapping an optimizer that already has its state, and the first step
steps       the next steps, with at least one whole round
state_dict  torch.save(optimizer.state_dict())
save        optimizer.save(folder)
resume      new processes call optimizer.load(folder), and take two steps
donor       with elastic: the other worker is killed, and this one hands its state to the restarted one
newcomer    the restarted worker, which first loads the checkpoint
finish      optimizer.finish()

averaged    inside optimizer.averaged(), which does not count for the peak
CPU s       what communication adds to a round, in all threads of a process: the median, and the quartiles

Memory is measured with an allocator that returns freed tensors to the system at once. That is slow, so times come from
new processes with the default allocator. They go through the rows forwards and then backwards.

The large model is ten times the mlp. To save time, it has other defaults: distsgd's rows without elastic beside the
strongest peers, --passes 0 and --no-checkpoints. A row that does not fit into the free memory is stopped and noted.
"""

import argparse
import importlib
import re
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from peers import with_torchft
from peers.cpu_time import outer_steps_s
from peers.forks import FailedError, Forks, TooLargeError
from peers.life import AVERAGED, HELD, PHASES, Bytes, memory
from peers.rows import ALONE, ROWS
from peers.training import Case
from peers.workloads import WORKLOADS
from timing.benchmarking import machine

RESULTS = Path(__file__).parents[1] / "results/speed"
MEMORY_COLUMNS = [HELD, "peak", *PHASES, AVERAGED]
OF_LARGE = "no communication|bucket views|written DiLoCo|torchft|distsgd(?!.*elastic)"


class Table:
    """The results by row. A row that fails or does not fit gets a note, and the others go on."""

    def __init__(self, unit_bytes: float) -> None:
        self.unit_bytes = unit_bytes
        self.memory: dict[str, Bytes] = defaultdict(dict)
        self.seconds: dict[str, list[float]] = defaultdict(list)
        self.notes: dict[str, str] = {}
        self.has_failed = False

    @contextmanager
    def measuring(self, name: str) -> Iterator[None]:
        begun_s = time.perf_counter()
        try:
            yield
        except TooLargeError:
            self.notes[name] = "skipped, because it does not fit into the free memory"
        except FailedError as error:
            self.notes[name], self.has_failed = f"failed with {error}", True
        print(f"{self.line(name)} {self.notes.get(name, '')} {time.perf_counter() - begun_s:.0f} s", file=sys.stderr)

    def line(self, name: str) -> str:
        found, seconds = self.memory[name], self.seconds[name]
        found = found and found | {"peak": max(found.get(phase, 0) for phase in PHASES)}
        cells = [f"{found[column] / self.unit_bytes:.2f}" if column in found else "" for column in MEMORY_COLUMNS]
        cpu = f"{statistics.median(seconds):.3f}" if seconds else ""
        if len(seconds) > 3:
            low, _, high = statistics.quantiles(seconds)
            cpu += f" ({low:.2f} to {high:.2f})"
        return f"| {' | '.join([name, *cells, cpu])} |"

    def text(self, names: list[str]) -> str:
        header = [f"| | {' | '.join(MEMORY_COLUMNS)} | CPU s |", "|---|" + "--:|" * (len(MEMORY_COLUMNS) + 1)]
        notes = [f"- {name}: {note}." for name, note in self.notes.items()]
        return "\n".join([*header, *map(self.line, names), "", *notes]).rstrip()


def pattern(text: str) -> re.Pattern[str]:
    try:
        return re.compile(text)
    except re.error as error:
        raise argparse.ArgumentTypeError(f"{text!r} is no regular expression: {error}") from None


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="?", type=pattern, help="a regular expression for the rows' names")
    parser.add_argument("--model", choices=WORKLOADS, default="mlp")
    parser.add_argument("--fsdp", action="store_true", help="give each worker 2 FSDP2 processes")
    parser.add_argument("--passes", type=int, help="how often each row is timed; 0 measures only memory. Default: 2")
    parser.add_argument("--rounds", type=int, default=5, help="timed rounds in each pass")
    parser.add_argument("--no-memory", action="store_true", help="measure only times")
    parser.add_argument("--checkpoints", action=argparse.BooleanOptionalAction, help="measure save and resume")
    parser.add_argument("--write", action="store_true", help="keep the table in results/speed/")
    is_large = parser.parse_args().model == "large"
    parser.set_defaults(rows=OF_LARGE if is_large else "", passes=0 if is_large else 2, checkpoints=not is_large)
    arguments = parser.parse_args()
    if arguments.rounds < 1:
        parser.error(f"--rounds {arguments.rounds}: must be 1 or more")
    rows = ROWS
    if arguments.fsdp:  # PowerSGD needs whole layers
        rows = [ALONE, *(row for row in ROWS if row.is_ours and not row.is_elastic and "power_sgd" not in row.name)]
    chosen = [row for row in rows if arguments.rows.search(row.name)]
    if not chosen:
        parser.error(f"no row matches {arguments.rows.pattern!r}; the rows are: {', '.join(row.name for row in rows)}")
    arguments.is_partial, arguments.rows = arguments.rows.pattern != parser.get_default("rows"), chosen
    return arguments


def main() -> None:
    arguments, described = parse(), machine()
    importlib.import_module("torch._dynamo")  # the optimizers import it, and it must not count as their memory
    workload, shards = WORKLOADS[arguments.model], 2 if arguments.fsdp else 1
    with Forks() as forks:
        parameters = forks.result(forks.start(workload.parameters))
    table = Table(4 * parameters / shards)
    cases = {row.name: Case(row, workload, shards) for row in arguments.rows}
    if (of_torchft := [name for name in cases if name.startswith("torchft")]) and (reason := with_torchft.missing()):
        table.notes = dict.fromkeys(of_torchft, f"skipped: {reason}")

    for name, case in cases.items():
        if name not in table.notes and not arguments.no_memory:
            with table.measuring(name):
                table.memory[name] = memory(case, arguments.checkpoints)
    for done in range(arguments.passes):
        for name, case in reversed(cases.items()) if done % 2 else cases.items():
            if name not in table.notes and not case.row.is_elastic:
                with table.measuring(name):
                    table.seconds[name] += outer_steps_s(case, arguments.rounds)

    unit = "one of a worker's 2 FSDP2 shards" if arguments.fsdp else "the model"
    title = f"{arguments.model}, {parameters / 1e6:.1f} M parameters. Memory is in multiples of {unit}.\n{described}."
    print(text := f"{title}\n\n{table.text([*cases])}")
    if arguments.write:
        name = f"peers_{arguments.model}{'_fsdp' * arguments.fsdp}{'_some_rows' * arguments.is_partial}.md"
        (RESULTS / name).write_text(text + "\n")
    sys.exit(table.has_failed)


if __name__ == "__main__":
    main()
