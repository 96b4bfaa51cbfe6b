"""Uploads an elastic worker's checkpoints while it trains on. The training only waits for a copy on the local disk."""

from collections.abc import Callable
from typing import Any

from distsgd.core.environment import env
from distsgd.core.network.streams import reason


class Uploads:
    """One at a time. `say` prints a sentence about this worker."""

    def __init__(self, say: Callable[[str], None]) -> None:
        self.say = say
        self.what: str | None = None  # is under way
        self._thread: Any = None

    def start(self, upload: Callable[[], None], what: str) -> None:
        def run() -> None:
            try:
                upload()
            except OSError as error:
                self.say(f"COULD NOT SAVE {what} ({reason(error)}), but goes on")
            finally:
                self.what = None

        self.wait()
        self.what, self._thread = what, env.spawn(run, name="upload")

    def wait(self) -> None:
        if self._thread is not None:
            self._thread.join(1.0)
            if what := self.what:
                self.say(f"waits for its upload of {what}")
            self._thread.join()
