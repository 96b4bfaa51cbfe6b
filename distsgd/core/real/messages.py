"""Asynchronous messages between real processes, over gloo.

Gloo can wait for a message but cannot poll, so one thread per process receives all headers. A sender's messages never
overtake each other, so that thread is done once every worker has announced that it leaves. Only a message can wake the
thread, so the next worker echoes a worker's own announcement back to it.

A second thread downloads the vectors from other hosts, so that they hold up neither messages from this host nor
messages without vectors. It takes one at a time: if several shared the link, all would arrive as late as the last.
"""

import threading
import zlib
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from queue import Queue
from typing import NamedTuple, Protocol, Self

import torch
import torch.distributed as dist
from torch import Tensor

from distsgd.algorithms.compression.declared import counted_as, counted_bytes
from distsgd.algorithms.worker import Payload
from distsgd.core.member import Member
from distsgd.core.real import interfaces
from distsgd.core.real.driver import Request, Turn
from distsgd.core.real.exchange import wait_for
from distsgd.core.real.wire import Wire
from distsgd.core.suspension import SUSPENSIONS

HEADER = 17
"""The channel, the sender's host and progress, the number of parts, their lengths (-1: a scalar), and the scalars."""
FIRST_TAG = 1 << 30  # exchanges use the tags below
LEAVING, LEFT, HOLD = 0, -1, -2  # control channels: a worker leaves; the echo of that; stop for a checkpoint


class Header(NamedTuple):
    process: int
    channel: int
    draw: int
    lengths: list[float]
    scalars: list[float]


class Letter(NamedTuple):
    sender: int
    draw: int  # the sender's progress
    payload: Payload


class Hold(Protocol):
    """The interface of `consistent_cut.Cut`."""

    asked: bool

    def begin(self) -> None: ...
    def stand(self) -> None: ...


class Post:
    """Sends and receives the asynchronous messages of one process. It waits at most `timeout_s` for a reply."""

    def __init__(self, worker: Member, wire: Wire, dtype: torch.dtype, device: torch.device, timeout_s: float) -> None:
        self.worker, self.wire, self.dtype, self.device, self.timeout_s = worker, wire, dtype, device, timeout_s
        self.mesh, self.group = wire.mesh, wire.mesh.quiet
        self.changed, self.turn = threading.Condition(), Turn()
        self.come: dict[int, deque[Letter]] = defaultdict(deque)  # unread messages by channel
        self.others = [member for member in (*range(worker.size), *worker.servers) if member != worker.rank]
        self.active = worker.size if self.others else 0  # workers whose leaving has not been announced here
        self.failure: BaseException | None = None
        self.beside: list[threading.Thread] = []
        self.has_left = False
        self.cut: Hold | None = None  # set if the run writes checkpoints
        self.sent = self.arrived = 0  # these do not count control messages
        self.waiting = 0  # idle loops over messages
        self.looped: set[int] = set()  # the channels that loops read
        self.sending = ThreadPoolExecutor(1, "sending")  # waits for each send, so that its memory is freed
        self.host = interfaces.host_number()
        self.downloads: Queue[Header | None] = Queue()  # None ends the thread
        self.announced: Counter[int] = Counter()  # undelivered messages, by the sending process
        self.downloading = self.thread("downloading", self._download_all)
        self.downloading.start()
        self.receiving = self.thread("receiving", self._receive_all)
        self.receiving.start()

    def send(self, to: int, channel: str, payload: Payload) -> None:
        SUSPENSIONS.make_known()
        self.wire.sit_out_pause()
        self.worker.breakdown.count_sent(self._send(to, number_of(channel), payload))

    def _send(self, to: int, channel: int, payload: Payload = ()) -> int:
        """Send a message and return the bytes of its payload."""
        # Gloo reads these later. Another thread frees them, so copy-on-write would be unsafe: see `keep_shared`.
        vectors = [counted_as(part.to("cpu", copy=True), part) for part in payload if isinstance(part, Tensor)]
        scalars = [float(part) for part in payload if not isinstance(part, Tensor)]
        lengths = [part.numel() if isinstance(part, Tensor) else -1 for part in payload]
        numbers = [channel, self.host, self.worker.step, len(lengths), *lengths, *scalars]
        if len(numbers) > HEADER:
            raise ValueError(f"a message of {len(vectors)} vectors and {len(scalars)} numbers has too many parts")
        header = torch.tensor(numbers + [0] * (HEADER - len(numbers)), dtype=torch.float64, device="cpu")
        process = self.mesh.process_of(to)
        vectors += self.wire.padding(vectors)
        works = [dist.isend(part, process, self.group, tag) for tag, part in enumerate([header, *vectors], FIRST_TAG)]
        self.sending.submit(lambda: [work.wait() for work in works if work is not None])
        with self.changed:
            self.sent += channel > 0
        return sum(map(counted_bytes, vectors)) + 8 * len(scalars)

    def call_hold(self) -> None:
        """Ask all processes to stop their workers for a checkpoint."""
        for member in self.others:
            self._send(member, HOLD)
        self._hold()

    def _hold(self) -> None:
        assert self.cut is not None
        self.cut.begin()
        with self.changed:
            self.changed.notify_all()

    def thread(self, name: str, task: Callable[[], None]) -> threading.Thread:
        """Return an unstarted thread that runs a task on this process's device and passes its errors to `fail`."""
        return threading.Thread(target=self._run_task, args=(task,), name=name, daemon=True)

    def _run_task(self, task: Callable[[], None]) -> None:
        try:
            if self.device.type == "cuda" and self.device.index is not None:
                torch.cuda.set_device(self.device)  # every new thread starts on GPU 0
            task()
        except BaseException as error:
            self.fail(error)

    def fail(self, error: BaseException) -> None:
        """Raise an error in every thread that waits for a message. The first error wins."""
        with self.changed:
            self.failure = self.failure or error
            self.changed.notify_all()

    def _receive_all(self) -> None:
        while self.active:
            header = torch.empty(HEADER, dtype=torch.float64, device="cpu")
            process = dist.recv(header, group=self.group, tag=FIRST_TAG)
            channel, host, draw, parts, *rest = header.tolist()
            if channel in (LEAVING, LEFT):
                self.downloads.join()  # the loops must not end before they have seen all earlier messages
                sender = self.mesh.member_of(process)
                if channel == LEAVING and self.worker.rank == (sender + 1) % (len(self.others) + 1):
                    self._send(sender, LEFT)
                with self.changed:
                    self.active -= 1
                    self.changed.notify_all()
                continue
            if channel == HOLD:
                self._hold()
                continue
            lengths, scalars = rest[: int(parts)], rest[int(parts) :]
            is_slow = host != self.host and any(length >= 0 for length in lengths)
            with self.changed:
                would_overtake = self.announced[process] > 0
                self.announced[process] += 1
            receive = self.downloads.put if is_slow or would_overtake else self._receive
            receive(Header(process, int(channel), int(draw), lengths, scalars))
        self.downloads.put(None)

    def _download_all(self) -> None:
        while header := self.downloads.get():
            self._receive(header)
            self.downloads.task_done()

    def _receive(self, header: Header) -> None:
        """Receive the vectors that a header announced, and deliver the message."""
        vectors = [torch.empty(int(length), dtype=self.dtype, device="cpu") for length in header.lengths if length >= 0]
        parts = [*vectors, *self.wire.padding(vectors)]
        # Ask for all parts at once, because each request takes a round trip.
        works = [dist.irecv(part, header.process, self.group, tag) for tag, part in enumerate(parts, FIRST_TAG + 1)]
        wait_for([work for work in works if work is not None])
        here, scalars = iter(vectors), iter(header.scalars)
        payload = [next(scalars) if length < 0 else next(here).to(self.device) for length in header.lengths]
        with self.changed:
            self.come[header.channel].append(Letter(self.mesh.member_of(header.process), header.draw, tuple(payload)))
            self.announced[header.process] -= 1
            self.arrived += 1
            self.changed.notify_all()

    def _wait_for(self, ready: Callable[[], bool], timeout_s: float | None = None) -> bool:
        """Wait for a condition while holding `changed`. Return False on timeout; raise if another thread failed."""
        in_time = self.changed.wait_for(lambda: ready() or self.failure is not None, timeout_s)
        if self.failure is not None:
            raise self.failure
        return in_time

    def has_come(self, source: int, channel: int) -> bool:
        return any(letter.sender == source for letter in self.come[channel])

    def take(self, source: int, channel: int) -> Payload:
        """Wait for a sender's next message."""
        with self.changed:
            if not self._wait_for(lambda: self.has_come(source, channel), self.timeout_s):
                raise TimeoutError(
                    f"worker {source} has not answered worker {self.worker.rank} for {self.timeout_s:g} s "
                    "(launcher.timeout_s)"
                )
            letters = self.come[channel]
            place = next(place for place, letter in enumerate(letters) if letter.sender == source)
            letter = letters[place]
            del letters[place]
            return letter.payload

    def next_of(self, channel: int) -> Letter | None:
        """Wait for the next message from anyone. Return None when no more can come."""
        with self.changed:
            self.looped.add(channel)
            self.waiting += 1
            self._wait_for(lambda: bool(self.come[channel]) or self.active == 0)
            self.waiting -= 1
            return self.come[channel].popleft() if self.come[channel] else None

    def census(self) -> tuple[int, int, int]:
        """Return the numbers of messages sent, of messages received, and of busy loops plus their unread messages."""
        loops = sum(thread.is_alive() for thread in self.beside) + self.worker.is_server
        with self.changed:
            unread = sum(len(self.come[channel]) for channel in self.looped)
            return self.sent, self.arrived, loops - self.waiting + unread

    def run_beside(self, task: Callable[[], None]) -> None:
        self.beside.append(self.thread("beside", task))
        self.beside[-1].start()

    def leave(self) -> None:
        """Announce that this worker leaves, then wait for all other workers and for the side tasks."""
        if not self.has_left:
            # Worker 0 leaves last, so that it can request a checkpoint as long as anyone trains.
            while self.worker.rank == 0 and not self.has_left:
                self._stand_by(lambda: self.active <= 1)
                with self.turn.lock:  # keeps other threads from requesting one right now
                    self.has_left = not self._is_held
            self.has_left = True
            for member in self.others if not self.worker.is_server else ():
                self._send(member, LEAVING)
        self._stand_by(lambda: self.active == 0)
        for thread in (self.receiving, self.downloading, *self.beside):
            thread.join()
        if self.failure is not None:
            raise self.failure

    @property
    def _is_held(self) -> bool:
        return self.cut is not None and self.cut.asked

    def _stand_by(self, over: Callable[[], bool]) -> None:
        """Wait for a condition, and take part in any checkpoint that is requested meanwhile."""
        while True:
            with self.changed:
                self._wait_for(lambda: self._is_held or over())
                if not self._is_held:
                    return
            assert self.cut is not None
            self.cut.stand()

    def close(self) -> None:
        self.sending.shutdown()


class Receipt(Request[Payload | None]):
    """The handle that `Worker.receive` returns."""

    def __init__(self, post: Post, source: int, channel: str) -> None:
        self.post, self.source, self.channel = post, source, number_of(channel)
        super().__init__(lambda: post.wire.timed(lambda: post.take(source, self.channel)))

    @property
    def arrived(self) -> bool:
        with self.post.changed:
            return self._wait is None or self.post.has_come(self.source, self.channel)


class Letters:
    """The iterator that `Worker.messages` returns."""

    def __init__(self, post: Post, channel: str) -> None:
        self.post, self.channel = post, number_of(channel)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> tuple[int, Payload]:
        letter = await Request(lambda: self.post.next_of(self.channel))
        if letter is None:
            raise StopAsyncIteration
        self.post.worker.hear(letter.draw)
        return letter.sender, letter.payload


def number_of(channel: str) -> int:
    """Return the number that represents a channel in a header."""
    return 1 + zlib.crc32(channel.encode())
