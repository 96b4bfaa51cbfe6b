"""Start the launcher's process, send it a call, show its output and return its answer."""

import contextlib
import os
import pickle
import signal
import subprocess
import sys
import tempfile
from collections import deque
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import distsgd
from distsgd.runner.errors import ConfigError, RunFailedError, require

CODE = "import sys; sys.path[:] = sys.argv[2:]; from distsgd.api.launcher import main; main(int(sys.argv[1]))"
HOME = str(Path(distsgd.__file__).parents[1])
INSIDE = "DISTSGD_INSIDE_RUN"  # set in the launcher and its workers
LAST_LINES = 30
STOPPING_S = 60  # torch gives the ranks 30 s before it kills them


class Call(NamedTuple):
    words: list[str]  # see `words_of`
    folders: Sequence[Path] = ()
    is_sweep: bool = False
    baseline: bool = False


class Answer(NamedTuple):
    folders: list[Path]
    status: int  # the exit status of run-experiment
    trains_here: bool = False  # false for a SLURM job or a dry run
    changed: bool = False  # false if state.json is still that of an earlier attempt


def ask(call: Call, quiet: bool) -> tuple[Answer, str]:
    """Return the launcher's answer and the end of its output, once all its processes have ended."""
    remedy = 'move your class to a file of its own, or put this call under `if __name__ == "__main__":`'
    name = "distsgd.sweep" if call.is_sweep else "distsgd.run"
    require(INSIDE not in os.environ, name, ..., "was called by code that a run imports", remedy)
    with tempfile.TemporaryFile(buffering=0) as file:
        length = file.write(pickle.dumps((call, os.getpid())))
        file.seek(0)
        with _start(file.fileno()) as process:
            output = _follow(process, quiet)
        file.seek(length)
        answer = pickle.loads(written) if (written := file.read()) else None
    if isinstance(answer, ConfigError):
        raise answer
    if (answer.status if answer else process.returncode) in (128 + signal.SIGINT, -signal.SIGINT):
        raise KeyboardInterrupt  # Python itself raises it only in the main thread
    if answer is None:
        raise RunFailedError(f"the launcher ended with status {process.returncode}:\n{output}")
    return answer, output


def _start(descriptor: int) -> subprocess.Popen[str]:
    """Start the launcher with the caller's import path, and in its process group, so that Ctrl-C and Ctrl-Z work."""
    path = dict.fromkeys(str(Path(entry).absolute()) for entry in (*sys.path, HOME))
    encoding = getattr(sys.stdout, "encoding", None) or "utf-8"
    variables = os.environ | {INSIDE: "1", "PYTHONHASHSEED": "0", "PYTHONIOENCODING": f"{encoding}:replace"}
    variables.pop("FORCE_COLOR", None)  # Jupyter sets it, and rich would then redraw bars in the pipe
    return subprocess.Popen(
        [sys.executable, "-c", CODE, str(descriptor), *path],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        pass_fds=[descriptor],
        env=variables,
        encoding=encoding,
        errors="backslashreplace",
    )


def _follow(process: subprocess.Popen[str], quiet: bool) -> str:
    """Print the output through `sys.stdout`, which a notebook shows. Any exception stops the run first."""
    last: deque[str] = deque(maxlen=LAST_LINES)
    try:
        for line in process.stdout or ():
            last.append(line)
            if not quiet:
                print(line, end="", flush=True)
    except BaseException:
        try:
            process.send_signal(signal.SIGINT)
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.communicate(timeout=STOPPING_S)
        finally:
            process.kill()  # after the timeout or a second Ctrl-C; the workers exit with it
            process.wait()
        raise
    return "".join(last).rstrip()
