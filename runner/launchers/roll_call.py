"""Each machine's launcher keeps a record in the meeting place, machines/node-00001.json, and reads the others'.

It lives while that changes, as a worker does. Node 0 runs the server, unless one answers.
"""

import contextlib
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from distsgd.core.environment import env
from distsgd.core.meeting.bucket import Bucket
from distsgd.core.meeting.client import Client
from distsgd.core.meeting.liveness import Sighting, rewritten
from distsgd.core.meeting.store import Store, as_json, get_json
from distsgd.core.network.streams import ProtocolError, reason
from distsgd.runner.errors import RunFailedError
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.meeting import SETTING

POLL_S, BEAT_S = 0.1, 1.0  # between two looks: while a launcher waits, and during training
SILENT_BEATS = 15


class Machine(NamedTuple):
    """A launcher's record."""

    ticket: str = ""  # new for each run of each command
    run: str = ""  # an identity
    earlier: Sequence[str] = ()  # the other runs of its command
    later: Sequence[str] = ()
    compared: Mapping[str, Any] = {}
    stage: str = "waiting"  # then "training", "ended" when its workers have exited, and "done"
    is_ready: bool = False
    follows: str = ""  # the ticket of the machine that may start the run
    checkpoints: Sequence[int] = ()
    port: Row | None = None  # see ports.py
    reaches: Mapping[str, bool] = {}  # by ticket
    start: Row | None = None  # see gate.py
    error: str = ""
    sent: str | None = None  # node 0's ticket when this machine sent its last files
    is_host: bool = False
    has_left: bool = False
    beat: str = ""


class RollCall:
    """A thread does the talking, so no method waits for the place, except `close`."""

    def __init__(self, store: Store, node: int, nodes: int, own: Machine, say: Callable[[str], None]) -> None:
        self.store, self.node, self.own, self.say = store, node, own, say
        self.beat_s = max(BEAT_S, 2 * store.poll_s)
        self._seen: dict[int, Sighting[Machine]] = {}  # replaced as a whole, so that any thread may read it
        self.problem: OSError | None = None
        self.refusal = ""  # why it is useless to wait
        self._nodes = [each for each in range(nodes) if each != node]
        self._reached_s, self._has_looked, self._has_seat = math.inf, False, False
        self._lock, self._news = env.lock(), env.event()
        self._thread = env.spawn(self._keep_calling, name="roll call")

    @property
    def others(self) -> dict[int, Machine]:
        """The last records, also of the dead."""
        return {node: each.record for node, each in self._seen.items()}

    @property
    def is_host(self) -> bool:
        return isinstance(self.store, Client) and self.store.server is not None

    @property
    def reached_for_s(self) -> float:
        """For how long the place has answered. It is negative while it does not."""
        return env.now() - self._reached_s

    def tell(self, **news: Any) -> None:
        with self._lock:
            if self.own != (own := self.own._replace(**news)):
                self.own = own
                self._news.set()

    def heard(self, beats: float = SILENT_BEATS) -> dict[int, Machine]:
        """Return the machines whose records have changed lately."""
        return {node: each.record for node, each in self._seen.items() if each.silent_s < beats * self.beat_s}

    def living(self, beats: float = SILENT_BEATS) -> dict[int, Machine]:
        return {node: each for node, each in self.heard(beats).items() if not each.has_left}

    def close(self) -> None:
        self.tell(has_left=True)
        self._thread.join(3 * self.beat_s)
        self.store.close()

    def _keep_calling(self) -> None:
        while not self.own.has_left:
            self._news.clear()
            try:
                self._call()
                self.problem, self.refusal, self._reached_s = None, "", min(self._reached_s, env.now())
            except OSError as error:
                self.problem, self._reached_s = error, math.inf
                if isinstance(error, PermissionError | ProtocolError):
                    self.refusal = f"{SETTING}={self.store}: {reason(error)}"
            except Exception as error:
                self.refusal = str(error)
                return
            self._news.wait(self.beat_s if self.own.stage == "training" else max(POLL_S, self.store.poll_s))
        with contextlib.suppress(OSError):
            if self._has_seat:
                self._write()

    def _call(self) -> None:
        if not self._has_seat:
            if self.node == 0 and isinstance(self.store, Client) and not self.is_host:
                self.store.host()
                self._has_looked = self.is_host  # a new server has no old records
            if isinstance(self.store, Bucket):
                self.store.check()
            self._check_seat()
            self._has_seat = True
        self._write()
        for node in self._nodes:
            if (found := self._read(node)) and node in self._seen:
                self._seen[node].see(found)
            elif found:
                self._seen = self._seen | {node: Sighting(found, is_new=self._has_looked)}
        self._has_looked = True

    def _check_seat(self) -> None:
        before = self._read(self.node)
        if before and not before.has_left:
            now = rewritten(lambda: self._read(self.node) or before, before, 2 * self.beat_s, 2 * self.beat_s)
            if now and not now.has_left:
                raise RunFailedError(
                    f"launcher.node_rank={self.node}: another command uses this number at {self.store}; "
                    "give each machine its own number, and each command its own meeting place"
                )

    def _write(self) -> None:
        record = self.own._replace(is_host=self.is_host, beat=env.new_name()[:8])
        self.store.put(_key(self.node), as_json(record._asdict()))

    def _read(self, node: int) -> Machine | None:
        found = get_json(self.store, _key(node))
        return Machine(**{key: found[key] for key in Machine._fields if key in found}) if found else None


def _key(node: int) -> str:
    return f"machines/node-{node:05d}.json"
