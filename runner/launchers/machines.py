"""One machine's part in the runs of a command with launcher.rendezvous.

Node 0 works in the run's folder. Unless all can share that, node N works below <results_dir>/node-N, and sends its
files to node 0.
"""

import contextlib
import logging
import shutil
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from distsgd.core.elastic.rendezvous import Rendezvous
from distsgd.core.meeting.client import Client
from distsgd.core.meeting.folder import Folder
from distsgd.core.meeting.store import as_json, patiently
from distsgd.core.network.streams import in_background, reason
from distsgd.runner.errors import RunFailedError
from distsgd.runner.launchers import local
from distsgd.runner.launchers.gate import Gate, Start, compared
from distsgd.runner.launchers.planned_runs import LaunchedRun, open_folder
from distsgd.runner.launchers.ports import torch_store
from distsgd.runner.launchers.rendezvous import LEAVE_S, named
from distsgd.runner.launchers.roll_call import POLL_S, SILENT_BEATS, Machine, RollCall
from distsgd.runner.launchers.shipping import FIRST_DISK, Shipping
from distsgd.runner.launchers.stored_checkpoints import StoredCheckpoints
from distsgd.runner.runs import checkpoints, meeting, tracking
from distsgd.runner.runs.files import write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.schema import Config

SHIPPING_BEATS = 5
UPLOAD = "copy the checkpoint to the bucket"
SHORT_WAIT_S = 3.0  # such a wait is not reported


def own_folder(run: LaunchedRun) -> Path:
    return meeting.folder_on(run.config.launcher.node_rank, run.folder)


def is_uncollected(run: LaunchedRun) -> bool:
    """Return whether a run has its summary, but its launcher was stopped before all files had reached node 0."""
    files = RunFolder(own_folder(run))
    is_cut_short = meeting.apart(files.path) and files.state().get("status") != "finished"
    return bool(is_cut_short and files.summary() and not run.config.rerun)


class Machines(logging.Handler):
    """Keeps the meeting place from the first run of a command to the last, and prints what it logs."""

    def __init__(self, runs: Sequence[LaunchedRun], say: Callable[[str], None]) -> None:
        super().__init__()
        self.runs, self.say = {run.folder.name: replace(run) for run in runs}, say
        self._roll: RollCall | None = None

    def emit(self, record: logging.LogRecord) -> None:
        self.say(record.getMessage().removeprefix("distsgd: "))

    def arrive(self, run: LaunchedRun) -> RollCall:
        names, config = [*self.runs], run.config
        at = names.index(run.folder.name)
        own = Machine(uuid.uuid4().hex, names[at], names[:at], names[at + 1 :], compared(config))
        if self._roll is None:
            logging.getLogger("distsgd").addHandler(self)
            nodes = max(each.config.nodes for each in self.runs.values())
            self._roll = RollCall(meeting.store_of(config), config.launcher.node_rank or 0, nodes, own, self.say)
        self._roll.tell(**own._asdict())
        return self._roll

    def send_earlier_run(self, roll: RollCall) -> None:
        """Node 0 may return when this machine is already at a later run of the sweep."""
        if (first := roll.living().get(0)) and first.run in roll.own.earlier and first.stage == "ended":
            run = self.runs[first.run]
            _send_all(roll, Shipping(roll.store, own_folder(run), meeting.own_ranks(run.config)), first.ticket)

    def close(self) -> None:
        if self._roll is not None:
            self._roll.close()
        self._roll = None
        logging.getLogger("distsgd").removeHandler(self)
        super().close()


def _send_all(roll: RollCall, shipping: Shipping, ticket: str) -> None:
    if roll.own.sent != ticket:
        if own := meeting.apart(shipping.run.path):
            shipping.share_result()
            shipping.send(own.disk)
        roll.tell(sent=ticket)


class Part:
    """This machine's part in one run. Call `meet`, open the folder, and then call `launch`."""

    def __init__(self, machines: Machines, run: LaunchedRun) -> None:
        self.machines, self.run, self.config, self.roll = machines, run, run.config, machines.arrive(run)
        self.files, self.start = RunFolder(own_folder(run)), Start()
        store, ranks = self.roll.store, meeting.own_ranks(run.config)
        self.shipping = Shipping(store, self.files.path, ranks)
        stored = StoredCheckpoints(store, self.files.path, [0] if run.config.is_elastic else ranks)
        self.stored = None if isinstance(store, Client) else stored

    def meet(self) -> None:
        roll, files, config = self.roll, self.files, self.config
        has_ended = is_uncollected(self.run)
        if roll.node == 0 and files.status() in (None, "finished") and not has_ended:
            open_folder(files.path, config, self.run.settings, "queued")
        if roll.node and has_ended:
            self.start = Start(is_over=True)
            return
        try:
            with contextlib.closing(Gate(roll, config, self.run.folder)) as gate, self._repeating(self._send_earlier):
                self.start = gate.wait(self._checkpoints, lambda: has_ended or self.shipping.has_result())
        except RunFailedError as error:
            if roll.own.start:  # the others wait for this machine's decision
                roll.tell(stage="ended", error=str(error))
                self._wait(lambda: self._at("waiting"), "to stop", LEAVE_S)
            raise
        if meeting.apart(files.path):
            shutil.rmtree(Rendezvous(files.path).path, ignore_errors=True)  # it is only a copy
        if not (self.start.is_shared or self.start.is_over or config.is_elastic) and self.start.step:
            for step in checkpoints.steps(files.path):
                if step > self.start.step:
                    checkpoints.begin(files.path, step)

    @property
    def is_left_behind(self) -> bool:
        return self.start.is_over and self.roll.own.run in self.roll.living().get(0, Machine()).earlier

    @property
    def keeps_folder(self) -> bool | None:
        """Whether the folder's files belong to this attempt. None: if it has a checkpoint."""
        start, own = self.start, meeting.apart(self.files.path)
        if start.is_shared:
            return None
        is_old = self.files.state().get("status") == "finished"
        if own and not is_old and (start.is_over or own.attempt == start.attempt):
            return True
        if start.step and own and not self.config.rerun:
            return True
        return None if self.config.is_elastic or start.step else False

    def launch(self, folder: Path, config: Config) -> None:
        """Train, and stay until node 0 has the run."""
        roll, start = self.roll, self.start
        with contextlib.ExitStack() as stack:
            if not start.is_shared:
                patiently(roll.store, self._prepare, config.launcher.timeout_s)
            if start.uses_torch and roll.node == 0:
                is_private = isinstance(roll.store, Client) and roll.store.address.host == "127.0.0.1"
                self.start = start._replace(port=stack.enter_context(torch_store(is_private=is_private)).port)
            try:
                if start.is_over:
                    roll.say("this run has ended, so its files are only collected (rerun=true runs it again)")
                else:
                    roll.tell(stage="training", start=self.start._asdict())
                    self._train(folder)
            except RunFailedError as error:
                self._end(str(error).partition("\n")[0])
                if not RunFolder(folder).summary_file.exists():
                    raise
            else:
                self._end()
            finally:
                if self.stored and not self.files.summary_file.exists():
                    self._join(in_background(self._tried, self.stored.upload, UPLOAD), UPLOAD)
        if roll.node == 0 and start.is_over and not self.files.summary_file.exists():
            raise RunFailedError("the other machines have gone on without a result; type the command again on all")
        if roll.node == 0 and not start.uses_torch:
            tracking.catch_up(config, folder)

    def _checkpoints(self) -> list[int]:
        if self.config.rerun:
            return []
        return sorted({*checkpoints.steps(self.files.path), *(self.stored.steps() if self.stored else ())})

    def _prepare(self) -> None:
        roll, start, folder, is_elastic = self.roll, self.start, self.files.path, self.config.is_elastic
        disk = f"{time.time():.0f}-{uuid.uuid4().hex[:8]}" if roll.node else FIRST_DISK
        before = meeting.apart(folder)
        own = meeting.Apart(start.attempt, before.disk if before else disk, start.uses_torch, roll.is_host)
        write_json(folder / meeting.FILE, own._asdict())
        if start.attempt == roll.own.ticket:
            self.shipping.clear(keeps_files=is_elastic and start.step > 0)
            if self.stored and (self.config.rerun or not is_elastic):
                self.stored.delete_after(start.step)
            if not is_elastic:  # the other machines cut their files back to the checkpoint
                self.shipping.forget_received()
        if roll.node == 0:
            self.shipping.restore()
        if self.stored and not start.is_over:
            step = max(self.stored.steps(), default=0) if is_elastic else start.step
            if step > max(checkpoints.steps(folder), default=0):
                roll.say(f"fetching the checkpoint of step {step} from {roll.store}")
                self.stored.download(step)

    def _train(self, folder: Path) -> None:
        start, config, store = self.start, self.config, self.roll.store
        if start.is_shared and config.is_elastic:
            local.launch(folder, config)
            return
        with contextlib.ExitStack() as stack:
            stack.enter_context(self._repeating(self._send_earlier))
            if not start.is_shared:
                stack.enter_context(self._repeating(self._ship, SHIPPING_BEATS))
                stack.enter_context(self._repeating(self._upload, what=UPLOAD))
            if config.is_elastic:
                stack.enter_context(self._repeating(self._follow_team))
            if start.uses_torch and isinstance(store, Client):
                stack.enter_context(self._repeating(self._check_others, what="go on"))
                local.launch_ranks(folder, config, store.address._replace(port=start.port))
            else:
                local.launch_workers(folder, config, must_stop=self._check_others, needs_all=not config.is_elastic)

    def _check_others(self) -> None:
        """Fail if a machine is gone, and the run needs all."""
        roll, beats = self.roll, 4 * SILENT_BEATS
        for node, other in roll.others.items():
            if self.config.is_elastic or node >= self.config.nodes:
                continue
            if other.error and other.ticket in self.start.tickets:
                raise RunFailedError(f"node {node} has failed: {other.error}")
            is_silent = roll.reached_for_s > beats * roll.beat_s and node not in roll.heard(beats)
            is_down = other.is_host and isinstance(roll.problem, ConnectionError) and node not in roll.heard(3)
            is_replaced = other.ticket not in self.start.tickets and other.stage == "waiting" and node in roll.heard(2)
            if is_silent or is_down or is_replaced or (other.has_left and other.ticket in self.start.tickets):
                raise RunFailedError(f"node {node} is gone; {meeting.NEEDS_ALL}")

    # -- in the background -------------------------------------------------------------------------------------------

    @contextlib.contextmanager
    def _repeating(self, task: Callable[[], None], beats: int = 1, what: str = "") -> Iterator[None]:
        is_over = threading.Event()

        def repeat() -> None:
            has_worked = True
            while not is_over.wait(beats * self.roll.beat_s):
                has_worked = self._tried(task, what if has_worked else "")

        thread = in_background(repeat, name="machines")
        try:
            yield
        finally:
            is_over.set()
            self._join(thread, what or "finish a request to the meeting place")

    def _join(self, thread: threading.Thread, what: str) -> None:
        thread.join(SHORT_WAIT_S)
        if thread.is_alive():
            self.roll.say(f"waiting for this machine to {what}")
            thread.join()

    def _tried(self, task: Callable[[], None], what: str = "") -> bool:
        try:
            task()
        except (OSError, RunFailedError) as error:
            if what:
                self.roll.say(f"this machine cannot {what}: {reason(error)}")
            return False
        return True

    def _send_earlier(self) -> None:
        self.machines.send_earlier_run(self.roll)

    def _ship(self) -> None:
        if self.roll.node == 0:
            self.shipping.receive()
        if (own := meeting.apart(self.files.path)) and not self.roll.is_host:
            self.shipping.send(own.disk)

    def _upload(self) -> None:
        """Workers that survive failures all save the same state, so the first machine's is enough."""
        if self.stored and not (self.config.is_elastic and any(n < self.roll.node for n in self._at("training"))):
            self.stored.upload()

    def _follow_team(self) -> None:
        """Learn of the end, even while this machine's workers wait. Copy team/ to node 0, for `experiments status`."""
        self.shipping.share_result()
        team, copy = Rendezvous(self.files.path.name, self.roll.store), Rendezvous(self.files.path)
        if self.roll.node == 0 and (view := team.newest()).members:
            copy.propose(view)
            for rank in view.members:
                Folder(copy.path).put(f"worker-{rank:05d}.json", as_json(team.record(rank)))

    # -- the end -----------------------------------------------------------------------------------------------------

    def _end(self, error: str = "") -> None:
        roll, config = self.roll, self.config
        if not self.start.is_shared:  # before anybody reads that the run has ended
            self._tried(self.shipping.share_result)
        roll.tell(stage="ended", error=error)
        if error and config.is_elastic and roll.node == 0 and self._at("training"):
            roll.say(f"THIS MACHINE HAS STOPPED TRAINING: {error}\nIt stays to collect the run of the others")
            with self._repeating(self._ship, SHIPPING_BEATS):
                while self._at("training"):
                    time.sleep(POLL_S)
        if not (self.start.is_shared and config.is_elastic):
            (self._deliver if roll.node else self._collect)(LEAVE_S if error else config.launcher.timeout_s)
        roll.tell(stage="done")
        if roll.is_host:
            self._wait(lambda: self._at("ended"), "to leave", LEAVE_S)

    def _collect(self, timeout_s: float) -> None:
        roll = self.roll

        def senders() -> list[int]:
            if not self.start.is_shared:
                self._tried(self.shipping.share_result)
            ahead = [node for node, each in roll.living().items() if roll.own.run in each.earlier]
            nodes = ahead + self._at("training", "ended", *["waiting"] * self.files.summary_file.exists())
            return sorted(node for node in nodes if roll.others[node].sent != roll.own.ticket)

        self._wait(senders, "to send the last files", timeout_s)
        for node, other in roll.others.items():
            if other.error and (other.start or {}).get("attempt") == self.start.attempt:
                roll.say(f"node {node} has failed: {other.error}")
        if not self.start.is_shared:
            for task in (self.shipping.share_result, self._ship):
                patiently(roll.store, task, timeout_s)

    def _deliver(self, timeout_s: float) -> None:
        roll = self.roll

        def receiver() -> list[int]:
            first = roll.others.get(0, Machine())
            if self.start.is_shared:
                roll.tell(sent=first.ticket)
            elif first.run in roll.own.earlier and 0 in roll.living():
                self._tried(self._send_earlier)
                return [0]
            else:
                self._tried(self.shipping.share_result)
            is_sent = self._tried(lambda: _send_all(roll, self.shipping, first.ticket))
            if 0 in roll.heard() and (
                roll.own.run in first.earlier or (first.run, first.stage) == (roll.own.run, "done")
            ):
                return []
            if roll.own.error:
                return [0] if 0 in self._at("training", "ended") and not self.config.is_elastic else []
            is_safe = is_sent and roll.reached_for_s > 3 * roll.beat_s and not first.is_host
            return [] if is_safe and 0 not in roll.living() else [0]

        what = "to take the run. If it has stopped, type its command again. If it has finished alone, press Ctrl-C here"
        if not self._wait(receiver, what, timeout_s):
            raise RunFailedError(
                roll.own.error
                or f"node 0 did not take the run within launcher.timeout_s={timeout_s:g}. It is kept in "
                f"{self.files.path}; type the command again on both machines to bring it there"
            )

    def _at(self, *stages: str) -> list[int]:
        """Return the other living machines that are at one of these stages of this run."""
        is_broken = self.roll.own.error and not self.config.is_elastic  # then a silent machine is the likely cause
        living = self.roll.living(3 if is_broken else SILENT_BEATS)
        return [n for n, each in living.items() if each.run == self.roll.own.run and each.stage in stages]

    def _wait(self, awaited: Callable[[], list[int]], what: str, timeout_s: float) -> bool:
        """Wait until no node is awaited. Return False after the timeout."""
        begun_s, said = time.monotonic(), list[int]()
        while (nodes := awaited()) and time.monotonic() - begun_s < timeout_s:
            if nodes != said and time.monotonic() - begun_s > SHORT_WAIT_S:
                self.roll.say(f"waiting for {named(said := nodes)} {what}")
            time.sleep(max(POLL_S / 2, self.roll.store.poll_s))
        return not nodes
