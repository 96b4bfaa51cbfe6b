"""A byte stream through a folder of a bucket.

One side writes the objects a-0, a-1 and so on, and the other b-0, b-1. An empty object is the last.
The reader asks for the next one until it exists, and then deletes it. A request that fails is repeated.
"""

import contextlib
import errno
import itertools
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Protocol

from distsgd.core.network.streams import ProtocolError, in_background, reason

LANES = 4  # objects under way in each direction
SMALLEST, LARGEST = 1 << 15, 2 << 20  # bytes of a full object
OBJECT_S = 1.0  # an upload should take so long, because the reader hears nothing meanwhile
GATHER_S = 0.005  # an object that is not full waits so long for more bytes
BUSY_POLL_S, IDLE_POLL_S, RETRY_S = 0.01, 0.25, 0.5
BUSY_S = 0.4  # objects that follow each other so closely are not just heartbeats
LINGER_S = 30.0  # after a close, the other side counts as dead if the folder does not change for so long
SILENT_S = 2.0  # the same in a hurry, if it had already been silent for so long


class Objects(Protocol):
    """What relays need of a bucket."""

    def get(self, key: str) -> bytes | None: ...
    def put(self, key: str, value: bytes) -> None: ...
    def delete(self, key: str) -> None: ...

    def chunks(self, key: str, most_bytes: int) -> Iterator[bytes]:
        """Yield a value while it arrives. Raise `FileNotFoundError`, or EFBIG before a longer one is downloaded."""

    def sizes(self, folder: str) -> dict[str, int]:
        """Return the bytes of each key below a folder."""


class BucketStream:
    """A `Stream`. After `close`, the thread `cleaner` sends the rest and empties the folder."""

    def __init__(self, objects: Objects, folder: str, *, is_first: bool) -> None:
        self._objects, self._folder = objects, folder
        self._own, self._other = (f"{folder}/{side}-" for side in ("ab" if is_first else "ba"))
        self._changed, self._closed = threading.Condition(), threading.Event()
        self._timeout_s: float | None = None
        self._busy_s, self._sent_s, self._heard_s = time.monotonic(), -math.inf, -math.inf
        self._closed_s, self.is_in_a_hurry = math.inf, False

        self._unsent, self._written, self._turn = bytearray(), 0, threading.Lock()
        self._uploads: dict[int, bool] = {}  # number -> whether it is full
        self._size = self._measured_size = SMALLEST

        self._arrived = [deque[memoryview | None]() for _ in range(LANES)]  # None ends an object
        self._read, self._expected = 0, 1  # numbers of objects
        self._end, self._problem = math.inf, ""  # the number of the other side's last object
        self._uploaders = [in_background(self._keep_uploading) for _ in range(LANES)]
        for lane in range(LANES):
            in_background(self._keep_downloading, lane)
        self.cleaner = in_background(self._clean_up)

    def sendall(self, data: Any) -> None:
        rest = memoryview(data)
        with self._changed:
            while len(rest):
                self._wait(lambda: len(self._unsent) < self._size)
                if self._is_over():
                    raise BrokenPipeError("the connection is closed")
                room = self._size - len(self._unsent)
                self._unsent += rest[:room]
                rest = rest[room:]
                self._changed.notify_all()

    def recv_into(self, buffer: Any) -> int:
        with self._changed:
            self._wait(lambda: self._arrived[self._read % LANES])
            if self._problem:
                raise ProtocolError(self._problem)
            if self._is_over():
                return 0
            chunks = self._arrived[self._read % LANES]
            chunk = chunks.popleft()
            assert chunk is not None
            count = min(len(chunk), len(buffer))
            memoryview(buffer)[:count] = chunk[:count]
            if count < len(chunk):
                chunks.appendleft(chunk[count:])
            self._advance()
            return count

    def settimeout(self, seconds: float | None) -> None:
        self._timeout_s = seconds

    def shutdown(self, how: int) -> None:
        self.close()

    def close(self) -> None:
        with self._changed:
            self._closed_s = min(self._closed_s, time.monotonic())
            self._closed.set()
            for chunks in self._arrived:
                chunks.clear()
            self._changed.notify_all()

    def _is_over(self) -> bool:
        return self._closed.is_set() or self._read >= self._end

    def _wait(self, holds: Callable[[], object]) -> None:
        if not self._changed.wait_for(lambda: self._is_over() or holds(), self._timeout_s):
            raise TimeoutError("timed out")

    def _note_traffic(self, last_s: float, length: int) -> float:
        if (now_s := time.monotonic()) - last_s < BUSY_S or length >= SMALLEST:
            self._busy_s = now_s
        self._changed.notify_all()
        return now_s

    # -- sending -----------------------------------------------------------------------------------------------------

    def _keep_uploading(self) -> None:
        while self._upload_next():
            pass

    def _upload_next(self) -> bool:
        def is_due() -> bool:
            return len(self._unsent) >= self._size or self._closed.is_set()

        with self._turn, self._changed:
            self._changed.wait_for(lambda: is_due() or (self._unsent and all(self._uploads.values())))
            self._changed.wait_for(is_due, GATHER_S)
            if not (value := bytes(memoryview(self._unsent)[: self._size])):
                return False
            del self._unsent[: self._size]
            number, self._written = self._written, self._written + 1
            self._uploads[number] = len(value) == self._size
            self._sent_s = begun_s = self._note_traffic(self._sent_s, len(value))
        self._put(number, value)
        with self._changed:
            if self._uploads.pop(number):
                self._measured_size = int(len(value) * OBJECT_S / (time.monotonic() - begun_s))
                self._size = min(self._measured_size, 4 * len(value))
            if not (self._uploads or self._unsent):  # the next message may share the link with many more uploads
                self._size = min(self._size, self._measured_size // (2 * LANES))
            self._size = max(SMALLEST, min(self._size, LARGEST))
            self._changed.notify_all()
        return True

    def _put(self, number: int, value: bytes) -> None:
        while self._end == math.inf:
            with contextlib.suppress(OSError):
                self._objects.put(f"{self._own}{number}", value)
                return
            if time.monotonic() > self._closed_s + LINGER_S:
                return
            time.sleep(RETRY_S)

    # -- receiving ---------------------------------------------------------------------------------------------------

    def _keep_downloading(self, lane: int) -> None:
        for number in itertools.count(lane, LANES):
            if (length := self._download(number)) is None:
                return
            with self._changed:
                if length:
                    self._arrived[lane].append(None)
                else:
                    self._end = number
                self._expected = number + 1 + (LANES if length >= SMALLEST else 1)
                self._heard_s = self._note_traffic(self._heard_s, length)
                self._advance()
            with contextlib.suppress(OSError):  # the cleaner gets it then
                self._objects.delete(f"{self._other}{number}")

    def _download(self, number: int) -> int | None:
        """Pass an object on while it arrives, and return its length. None: the stream is over."""
        passed, asked_s = 0, -math.inf
        while self._await_turn(number, asked_s):
            try:
                position = 0
                for chunk in self._objects.chunks(f"{self._other}{number}", LARGEST):
                    new, position = memoryview(chunk)[passed - position :], position + len(chunk)
                    with self._changed:
                        if len(new) and not self._closed.is_set():
                            self._arrived[number % LANES].append(new)
                            self._changed.notify_all()
                    passed += len(new)
                return passed
            except FileNotFoundError:
                asked_s = time.monotonic()
            except OSError as error:
                asked_s = time.monotonic() + RETRY_S
                if error.errno == errno.EFBIG:
                    self._problem = reason(error)
                    self.close()
        return None

    def _await_turn(self, number: int, asked_s: float) -> bool:
        """Wait until it is worth asking for an object. Return False if the stream is over."""
        with self._changed:
            while not self._is_over():
                pause_s = max(BUSY_POLL_S, min((asked_s - self._busy_s) / 3, IDLE_POLL_S))
                if number != self._read and number >= min(self._expected, self._read + LANES):
                    self._changed.wait()
                elif (rest_s := asked_s + pause_s - time.monotonic()) > 0:
                    self._changed.wait(rest_s)
                else:
                    return True
        return False

    def _advance(self) -> None:
        while (chunks := self._arrived[self._read % LANES]) and chunks[0] is None:
            chunks.popleft()
            self._read += 1
            self._changed.notify_all()

    # -- closing -----------------------------------------------------------------------------------------------------

    def _clean_up(self) -> None:
        for each in self._uploaders:
            each.join()
        self._put(self._written, b"")
        was_silent = self._closed_s - self._heard_s > SILENT_S
        sizes: dict[str, int] = {}
        changed_s = begun_s = time.monotonic()
        while time.monotonic() - changed_s < (SILENT_S if was_silent and self.is_in_a_hurry else LINGER_S):
            with contextlib.suppress(OSError):
                if sizes != (sizes := self._objects.sizes(self._folder)):
                    changed_s = time.monotonic()
                theirs = [size for key, size in sizes.items() if key.startswith(self._other)]
                if self._end < math.inf or 0 in theirs or len(theirs) == len(sizes):  # it has closed, or read all
                    break
            time.sleep(min(1.0, BUSY_POLL_S + time.monotonic() - begun_s))
        with contextlib.suppress(OSError):
            for key in sizes:
                self._objects.delete(key)
