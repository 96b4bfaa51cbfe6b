"""Uploads an elastic worker's checkpoints while it trains on. The training only waits for a copy on the local disk."""

from collections.abc import Callable

from distsgd.core.elastic import timing
from distsgd.core.environment import env
from distsgd.core.network.streams import reason


class Uploads:
    """One runs at a time, and the newest for each folder waits. `say` prints a sentence about this worker."""

    def __init__(self, say: Callable[[str], None]) -> None:
        self.say = say
        self._due: dict[str, tuple[int, Callable[[], None]]] = {}  # by folder, with the step
        self._changed, self._is_running = env.condition(), False

    def add(self, folder: str, step: int, upload: Callable[[], None]) -> None:
        with self._changed:
            self.drop(folder)
            self._due[folder] = step, upload
            if not self._is_running:
                self._is_running = True
                env.spawn(self._run, name="uploads")

    def drop(self, folder: str) -> None:
        with self._changed:
            if folder in self._due:
                self.say(f"does not upload step {self._due.pop(folder)[0]} to {folder}, because a newer one is due")

    def wait(self) -> None:
        with self._changed:
            if not self._changed.wait_for(lambda: not self._is_running, timing.SHORT_WAIT_S):
                self.say("waits for its uploads")
                self._changed.wait_for(lambda: not self._is_running)

    def _run(self) -> None:
        while True:
            with self._changed:
                if not self._due:
                    self._is_running = False
                    self._changed.notify_all()
                    return
                step, upload = self._due.pop(folder := next(iter(self._due)))
            try:
                upload()
            except Exception as error:
                why = reason(error) if isinstance(error, OSError) else repr(error)
                self.say(f"COULD NOT SAVE step {step} into {folder} ({why}), but goes on")
            del upload  # frees its room on the disk
