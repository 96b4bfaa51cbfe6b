"""`distsgd join`: takes a rank, starts the command, and starts it again after a crash."""

import contextlib
import fcntl
import itertools
import os
import re
import shutil
import signal
import threading
from pathlib import Path
from typing import Any, NamedTuple

from distsgd.cli.child import Child
from distsgd.cli.hosting import find_server
from distsgd.cli.seat import BEAT_S, Seat, living
from distsgd.cli.terminal import say
from distsgd.core.elastic import seats
from distsgd.core.elastic.timing import TIMEOUT_S
from distsgd.core.environment import env
from distsgd.core.files import read_json, write_json
from distsgd.core.joined import Joined, Outcome
from distsgd.core.meeting import places
from distsgd.core.meeting.client import Client
from distsgd.core.meeting.server import Server
from distsgd.core.meeting.store import Store, as_json, get_json, patiently
from distsgd.errors import ConfigError, DistsgdError, require

FIRST_PAUSE_S, LONGEST_PAUSE_S = 1.0, 60.0  # before a restart
SIGNALS = signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2  # SLURM warns with the last two
HEALTHY_S = 300.0  # a command that has trained for so long counts its crashes from zero again
QUIET_S = 120.0  # a command that has not joined by then is reported
LEAVING_S = 600.0  # for the last step and the checkpoint
RUN = "run.json"
NOT_DISTRIBUTED = (
    "use Trainer, Accelerate, Lightning or distsgd.DistributedOptimizer, and start Python without -I, -E or -S, "
    "and with this PYTHONPATH"
)


class Plan(NamedTuple):
    command: list[str]
    folder: Path
    restarts: int
    machines: int | None
    method: str | None
    settings: dict[str, Any]
    own_data: bool
    save_every_s: float


class Launcher:
    def __init__(self, store: Store, plan: Plan) -> None:
        self.store, self.plan, self.timeout_s = store, plan, plan.settings.get("timeout_s", TIMEOUT_S)
        is_time = isinstance(self.timeout_s, int | float) and self.timeout_s > 0
        require(is_time, "timeout_s", self.timeout_s, "must be a positive number")
        require(shutil.which(plan.command[0]), "COMMAND", plan.command[0], "there is no such program on the PATH")
        self._signals: list[int] = []
        self._state: str | None = None  # if it is not the command's outcome
        self._restarts, self._has_lost_seat = 0, False
        self._has_ended = threading.Event()

    def run(self) -> int:
        """Return the exit code."""
        with contextlib.ExitStack() as stack:
            stack.callback(self.store.close)
            self.folder, server = _own_folder(self.plan.folder, self.store, stack), None
            if isinstance(self.store, Client):
                server = find_server(self.store, self.folder / "place", self.timeout_s)
            if server is not None:
                stack.callback(server.close)
            places.reach(self.store, "PLACE", self.timeout_s, may_host=False)
            self.seat = Seat(self.store, self.folder / "seat.json")
            self._take_seat(serves=server is not None)
            for number in SIGNALS:
                if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # nohup ignores it
                    stack.callback(signal.signal, number, signal.signal(number, self._receive))
            beating = env.spawn(self._keep_seat, name="seat")
            try:
                code = self._supervise()
            finally:
                self._has_ended.set()
                beating.join(3 * BEAT_S)
                self._leave_seat()
            if server is not None:
                self._serve_the_others(server)
            return code

    def _take_seat(self, serves: bool) -> None:
        plan, seat = self.plan, self.seat
        shares = patiently(self.store, self._shares, self.timeout_s)
        patiently(self.store, self._end_earlier_stop, self.timeout_s)
        patiently(self.store, seat.take, self.timeout_s)
        place = str(self.store), seat.rank, plan.machines or shares, str(self.folder), shares, os.getpid(), serves
        self.joined = Joined(*place, plan.method, plan.settings, plan.own_data, plan.save_every_s)
        self.joined.report(Outcome.STARTING)
        self._has_lost_seat = False
        say(f"this is machine {seat.rank} of {self.store}")

    def _shares(self) -> int:
        """Return the number of machines with which the training has begun. The length of an epoch depends on it."""
        kept = get_json(self.store, RUN) or read_json(self.folder / RUN) or {"machines": self.plan.machines}
        require(kept["machines"], "--machines", ..., f"is needed, because nobody has begun {self.store} yet")
        self.store.create(RUN, as_json(kept))
        write_json(self.folder / RUN, kept := get_json(self.store, RUN) or kept)
        if self.plan.machines not in (None, kept["machines"]):
            say(f"{self.store} has begun with --machines {kept['machines']}, and its epochs keep their number of steps")
        return int(kept["machines"])

    def _end_earlier_stop(self) -> None:
        if self.seat.seats.refresh().must_stop:
            others = living(self.store)
            if any(record.get("is_stopping") for record in others.values()):
                raise DistsgdError(f"{self.store} is being stopped; join again when distsgd stop has ended")
            self.store.delete(f"{seats.FOLDER}/{seats.STOP}")

    def _receive(self, number: int, _: object) -> None:
        self._signals.append(number)

    def _about(self) -> dict[str, Any]:
        about = {"state": Outcome.STARTING} | self.joined.reported | ({"state": self._state} if self._state else {})
        return about | {"restarts": self._restarts, "is_stopping": self.seat.seats.must_stop}

    def _keep_seat(self) -> None:
        while not self._has_ended.wait(BEAT_S):
            with contextlib.suppress(OSError):  # the training reports a place that is away
                if not self._has_lost_seat and self.seat.is_kept():
                    self.seat.announce(self._about())
                else:
                    self._has_lost_seat = True

    def _leave_seat(self) -> None:
        with contextlib.suppress(OSError):
            if not self._has_lost_seat:
                if self._state in ("retired", "failed", Outcome.REFUSED):
                    self.seat.retire()
                self.seat.announce(self._about() | {"has_ended": True})

    @property
    def _must_end(self) -> bool:
        return bool(self._signals) or self.seat.must_retire or self.seat.seats.must_stop

    def _supervise(self) -> int:
        in_a_row = 0  # restarts
        while True:
            begun_s, code = env.now(), self._run_once()
            outcome = self.joined.outcome
            if outcome is Outcome.FINISHED and code == 0:
                shutil.rmtree(self.joined.checkpoint, ignore_errors=True)
                return 0
            if self._must_end or (outcome is Outcome.STOPPED and not self._has_lost_seat):
                return self._end_early()
            if outcome is Outcome.REFUSED:
                self._state = Outcome.REFUSED
                say("the command was refused, as it says above, so it is not started again")
                return 2
            if self._has_lost_seat:
                say(f"another machine has taken the rank {self.seat.rank} while this one was away")
                self._take_seat(self.joined.serves)
                continue
            if code == 0:
                return self._end_unfinished(outcome)
            if outcome is Outcome.TRAINING and env.now() - begun_s > HEALTHY_S:
                in_a_row = 0
            if not self._pause(code, in_a_row):
                return self._end_early() if self._must_end else code if code > 0 else 128 - code
            in_a_row += 1

    def _run_once(self) -> int:
        joined, self._state = self.joined, None
        joined.leave.unlink(missing_ok=True)
        joined.report(Outcome.STARTING)
        child, say_at_s, kill_at_s = Child(self.plan.command, joined), env.now() + QUIET_S, None
        try:
            while (code := child.wait(0.1)) is None:
                outcome, must_leave = joined.outcome, self._signals or self.seat.must_retire or self._has_lost_seat
                if must_leave and kill_at_s is None:
                    kill_at_s = env.now() + LEAVING_S
                    joined.leave.touch()
                    if self._signals and outcome is not Outcome.STARTING:
                        say("this machine leaves after its step. A second signal ends it at once")
                is_idle = outcome is Outcome.STARTING and (must_leave or self._must_end)
                if is_idle or len(self._signals) > 1 or (kill_at_s is not None and env.now() > kill_at_s):
                    return -signal.SIGKILL
                if outcome is Outcome.STARTING and env.now() > say_at_s:
                    say_at_s += 10 * QUIET_S
                    say(f"the command has NOT JOINED the others yet. If it trains already, {NOT_DISTRIBUTED}")
            return code
        finally:
            child.kill()

    def _pause(self, code: int, in_a_row: int) -> bool:
        """Return whether to start the command again."""
        how = f"has exited with {code}" if code > 0 else f"was ended by {signal.strsignal(-code) or f'signal {-code}'}"
        if in_a_row >= self.plan.restarts:
            self._state = "failed"
            say(f"the command {how}, and this machine gives up after {in_a_row} restarts in a row (--restarts)")
            return False
        pause_s = min(LONGEST_PAUSE_S, FIRST_PAUSE_S * 2 ** min(in_a_row, 30))
        say(f"the command {how}, and starts again in {pause_s:g} s ({in_a_row + 1} of {self.plan.restarts} times)")
        self._state, self._restarts, end_s = "restarting", self._restarts + 1, env.now() + pause_s
        while env.now() < end_s and not self._must_end:
            env.sleep(0.1)
        return not self._must_end

    def _end_early(self) -> int:
        """A preempted machine is expected back, so the others go on counting it."""
        is_for_good = self.seat.must_retire or (self._signals[:1] == [signal.SIGINT] and not self.seat.seats.must_stop)
        self._state = "retired" if is_for_good else "left" if self._signals else Outcome.STOPPED
        say(f"this machine has {self._state}. The same command continues the training")
        return 128 + self._signals[0] if self._signals else 0

    def _end_unfinished(self, outcome: Outcome) -> int:
        if outcome is Outcome.STARTING:
            self._state = Outcome.REFUSED
            say(f"the command has ended WITHOUT JOINING the others, so any training was alone; {NOT_DISTRIBUTED}")
            return 2
        self._state = "left"
        say("the command has ended before the training, so its model may not be that of the others. Call finish()")
        return 1

    def _serve_the_others(self, server: Server) -> None:
        """They may need the relay, or the final model. Only Ctrl-C is no sign that this machine is going down."""
        signals, begun_s, has_said = len(self._signals), env.now(), False
        if signals > 1 or {*self._signals} - {signal.SIGINT}:
            return
        while len(self._signals) == signals and living(self.store, is_quick=True):
            if not has_said and env.now() - begun_s > 3 * BEAT_S:
                has_said = True
                say("this machine still runs the meeting place, until the others have ended. Ctrl-C stops it")
            env.sleep(BEAT_S / 4)
        self.store.close()
        server.linger("", 2 * BEAT_S, most_s=5 * BEAT_S)  # so that `distsgd stop` and `status` see the end


def _own_folder(root: Path, store: Store, stack: contextlib.ExitStack) -> Path:
    """Lock a folder for this training. Its name leaves out the host, whose address may change when it restarts."""
    name = re.sub(r"^tcp://[^/]*/|^tcp://.*:|^\w+://", "", str(store)).strip("/")
    training = root.expanduser().absolute() / re.sub(r"[^\w-]+", "+", name)[-150:]
    for number in itertools.count():  # launchers may share a disk
        folder = training / str(number)
        try:
            folder.mkdir(parents=True, exist_ok=True)
            lock = stack.enter_context((folder / "lock").open("w"))
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            continue
        except OSError as error:
            problem = f"cannot be used ({error.strerror})"
            raise ConfigError("--folder", root, problem, "name a folder on a local disk") from None
        return folder
    raise AssertionError
