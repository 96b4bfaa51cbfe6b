"""Pairs workers in a bucket, and deletes the messages of pairs that have died.

relay/NAME.NAME/offer   the smaller name offers a new label, so that a second attempt gets no bytes of the first
relay/LABEL/            their stream. Its first byte accepts the offer
"""

import contextlib
import re
import threading
import time
import uuid
from collections.abc import Callable
from itertools import chain, groupby

from distsgd.core.meeting.bucket_stream import IDLE_POLL_S, BucketStream, Objects
from distsgd.core.network.streams import in_background, read

FOLDER = "relay"
OURS = re.compile(rf"{FOLDER}/([0-9a-f]{{32}}/[ab]-\d+|[^/]+/offer)")
OFFER_S = 10.0  # an offer is written again so often, because the bucket may have been emptied or swept
SWEEP_S = 30.0  # a pair is dead if its objects stay the same for so long. Heartbeats would change them
CLOSING_S = 5.0


class Relays:
    def __init__(self, objects: Objects) -> None:
        self._objects, self._accepted = objects, set[bytes]()
        self._streams: list[BucketStream] = []
        self._seen_s: dict[tuple[str, ...], float] = {}  # the keys of a folder -> since when
        self._lock, self._closed = threading.Lock(), threading.Event()

    def open(self, own: str, other: str, is_wanted: Callable[[], bool]) -> BucketStream | None:
        """See `Store.relay`."""
        key, closed = f"{FOLDER}/{min(own, other)}.{max(own, other)}/offer", self._closed
        return (self._offer if own < other else self._accept)(key, lambda: is_wanted() and not closed.is_set())

    def close(self) -> None:
        """Close all streams, and give them a moment to send their rest. New ones may be opened afterwards."""
        with self._lock:
            self._closed.set()
            streams, self._streams, self._closed = self._streams, [], threading.Event()
        deadline_s = time.monotonic() + CLOSING_S
        for stream in streams:
            stream.is_in_a_hurry = True
            stream.close()
        for stream in streams:
            stream.cleaner.join(max(0.0, deadline_s - time.monotonic()))

    def sweep(self, still_s: float) -> None:
        """Delete the folders that have not changed for so long. Both sides have died, or one would have cleaned up."""
        now_s, before, self._seen_s = time.monotonic(), self._seen_s, {}  # an outage lets the count begin again
        with contextlib.suppress(OSError):
            keys = sorted(filter(OURS.fullmatch, self._objects.sizes(FOLDER)))
            folders = [tuple(each) for _, each in groupby(keys, lambda key: key.split("/")[1])]
            self._seen_s = seen_s = {each: before.get(each, time.monotonic()) for each in folders}
            for key in chain(*(each for each in folders if now_s - seen_s[each] > still_s)):
                self._objects.delete(key)

    def _offer(self, key: str, is_wanted: Callable[[], bool]) -> BucketStream | None:
        self._objects.put(key, label := uuid.uuid4().hex.encode())
        with contextlib.ExitStack() as unless_accepted:
            stream = unless_accepted.enter_context(contextlib.closing(self._stream(label, is_first=True)))
            stream.settimeout(IDLE_POLL_S)
            offered_s = time.monotonic()
            try:
                while is_wanted():
                    with contextlib.suppress(TimeoutError):
                        read(stream, 1)
                        stream.settimeout(None)
                        unless_accepted.pop_all()
                        return stream
                    if time.monotonic() > offered_s + OFFER_S:
                        self._objects.put(key, label)
                        offered_s = time.monotonic()
            finally:
                with contextlib.suppress(OSError):
                    self._objects.delete(key)
        return None

    def _accept(self, key: str, is_wanted: Callable[[], bool]) -> BucketStream | None:
        while is_wanted():
            label = self._objects.get(key) or b""
            if re.fullmatch(rb"[0-9a-f]{32}", label) and label not in self._accepted:
                self._accepted.add(label)
                (stream := self._stream(label, is_first=False)).sendall(b".")
                return stream
            time.sleep(IDLE_POLL_S)
        return None

    def _stream(self, label: bytes, *, is_first: bool) -> BucketStream:
        stream = BucketStream(self._objects, f"{FOLDER}/{label.decode()}", is_first=is_first)
        with self._lock:
            if not self._streams:
                in_background(self._keep_sweeping, self._closed)
            self._streams = [stream, *(each for each in self._streams if each.cleaner.is_alive())]
        return stream

    def _keep_sweeping(self, closed: threading.Event) -> None:
        while not closed.is_set():
            self.sweep(SWEEP_S)
            closed.wait(SWEEP_S)
