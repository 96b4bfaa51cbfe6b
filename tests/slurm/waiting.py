"""Wait for a condition, and fail at once if the run fails meanwhile."""

import time
from collections.abc import Callable
from pathlib import Path

from commands.commandline import content

PATIENCE_S = 300


def until(true: Callable[[], object], run: Path) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not true():
        state = content(run / "state.json")
        assert state["status"] not in ("failed", "interrupted"), state
        assert time.monotonic() < deadline, state
        time.sleep(0.1)
