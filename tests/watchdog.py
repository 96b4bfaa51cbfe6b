"""Ends a test that passes its time limit. It runs beside each pytest process; time_limit.py starts it.

It is a process, because a signal handler does not run while a test waits in C code, and some tests count threads.
Each line of its input gives the seconds and the name of what begins now. After it has ended a test, it
leaves the report in the file of stacks, and prints a line.
"""

import contextlib
import os
import select
import signal
import sys
from pathlib import Path

import psutil
from quick_start import stack_dumps


def started_by(tester):
    """Return the processes that a pytest process has started, including those whose parent has ended."""
    found, file = {*tester.children(recursive=True)}, os.environ[stack_dumps.FILE]
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            if process.environ().get(stack_dumps.FILE) == file or file in (each.path for each in process.open_files()):
                found.add(process)
    return sorted(found - {tester, psutil.Process()}, key=lambda process: process.pid)


def command_of(process):
    with contextlib.suppress(psutil.Error):
        return " ".join(process.cmdline())[:200]
    return ""


def end_test(tester, heading):
    """Collect all stacks, interrupt the test and kill its processes. Return the report."""
    # Without its resource tracker, multiprocessing would warn in the next test. It ends with pytest.
    others = [each for each in started_by(tester) if "resource_tracker" not in command_of(each)]
    stacks = [f"Process {each.pid}: {command_of(each)}\n{stack_dumps.ask(each.pid)}" for each in [tester, *others]]
    tester.send_signal(signal.SIGRTMAX)
    for process in others:
        with contextlib.suppress(psutil.Error):
            process.kill()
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
            print(f"\n{report}\nThe test cannot be interrupted, so its pytest process is killed.", file=sys.stderr)
            for process in [*started_by(tester), tester]:
                with contextlib.suppress(psutil.Error):
                    process.kill()
            return


if __name__ == "__main__":
    with contextlib.suppress(psutil.NoSuchProcess):  # pytest was killed
        watch(psutil.Process(os.getppid()), float(sys.argv[1]))
