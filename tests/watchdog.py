"""Ends a test that passes its time limit. It runs beside each pytest process; time_limit.py starts it.

It is a process, because a signal handler does not run while a test waits in C code, and some tests count threads.
Each line of its input gives the seconds and the name of what begins now. After it has ended a test, it
leaves the report in the file of stacks, and prints a line. When pytest ends, it kills the processes that are left.
"""

import contextlib
import os
import re
import select
import signal
import sys
from pathlib import Path

import psutil
from quick_start import stack_dumps

# Without its resource tracker, multiprocessing would warn in the next test. It ends by itself.
# A test may also revive a node of the SLURM cluster, which must outlive it.
SPARED = re.compile(r"multiprocessing\.resource_tracker|^\S*(slurmd|slurmctld|munged)\b")


def started_by(tester):
    """Return the processes that a pytest process has started, including those whose parent has ended."""
    found, file = set(), os.environ[stack_dumps.FILE]
    with contextlib.suppress(psutil.Error):
        found.update(tester.children(recursive=True))
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            if process.environ().get(stack_dumps.FILE) == file or file in (each.path for each in process.open_files()):
                found.add(process)
    others = [each for each in found - {tester, psutil.Process()} if not SPARED.search(command_of(each))]
    return sorted(others, key=lambda process: process.pid)


def kill(processes):
    for process in processes:
        with contextlib.suppress(psutil.Error):
            process.kill()


def command_of(process):
    with contextlib.suppress(psutil.Error):
        return " ".join(process.cmdline())[:200]
    return ""


def end_test(tester, heading):
    """Collect all stacks, interrupt the test and kill its processes. Return the report."""
    others = started_by(tester)
    stacks = [f"Process {each.pid}: {command_of(each)}\n{stack_dumps.ask(each.pid)}" for each in [tester, *others]]
    tester.send_signal(signal.SIGRTMAX)
    kill(others)
    return "\n".join([heading, *stacks])


def watch(tester, grace_s):
    limit_s, name, report = None, "", ""
    while True:
        if select.select([sys.stdin], [], [], limit_s)[0]:
            if not (lines := os.read(0, 1 << 16).decode().splitlines()):
                return
            seconds, _, name = lines[-1].partition(" ")
            limit_s, report = float(seconds) or None, ""
        elif not report:
            report = end_test(tester, f"{name} did not end within {limit_s:g} s.\n")
            Path(os.environ[stack_dumps.FILE]).write_text(report)
            print("ended", flush=True)
            limit_s = grace_s
        else:
            print(f"\n{report}\nIt cannot be interrupted, so its pytest process is killed.", file=sys.stderr)
            kill([*started_by(tester), tester])
            return


if __name__ == "__main__":
    with contextlib.suppress(psutil.NoSuchProcess):  # pytest has ended already
        tester = psutil.Process(int(sys.argv[1]))
        watch(tester, float(sys.argv[2]))
        kill(started_by(tester))
    Path(os.environ[stack_dumps.FILE]).unlink()
