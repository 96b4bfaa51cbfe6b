"""Keeps a checkpoint in the launcher's folder, and does what the launcher and the other commands ask for.

So a script that saves nothing can still be stopped and continued. All processes of a worker call each method together.
"""

import os
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from enum import IntEnum
from pathlib import Path
from typing import NoReturn

from distsgd.core.elastic import seats
from distsgd.core.elastic.last_step import is_last
from distsgd.core.environment import env
from distsgd.core.files import read_json, write_json
from distsgd.core.joined import LONGEST_ERROR, Joined, Outcome, noting_refusals
from distsgd.core.script_process import exit_unfinished
from distsgd.errors import ConfigError, LoopError
from distsgd.own_loop.elastic.flags import Flags
from distsgd.own_loop.elastic.membership import ElasticLoop
from distsgd.own_loop.joined import description, saved_model
from distsgd.own_loop.joined.progress import Progress
from distsgd.own_loop.joined.reporting import FILE_LAG_S, Reporter
from distsgd.own_loop.joined.sending import Sender
from distsgd.own_loop.storage import checkpoints

FIRST_SAVE_S = 10.0  # after the first step. Each later pause is four times as long, up to --save-every
FIRST_RETRY_S = 2.0  # after a failed save that keeps the script from exiting. Later pauses double
LONGEST_RETRY_S = 30.0
LOOK_EVERY_S = 1.0  # whether the launcher still runs. In every step, that would slow down short ones
SAVES_APART = 20  # a save waits at least so many times as long as the last one has taken


class Order(IntEnum):
    GO_ON = 0
    LEAVE = 1  # alone
    STOP = 2  # with all others


class JoinedLoop:
    """A training's side of `distsgd join`. It never exits with steps that are on no disk."""

    def __init__(self, loop: ElasticLoop, joined: Joined, saved: checkpoints.Subject) -> None:
        self.loop, self.joined, self.saved, self.worker = loop, joined, saved, loop.worker
        self.progress, self.folder = Progress(loop.stepper), joined.checkpoint / loop.training.folder
        self.reporter = Reporter(loop, joined)
        self._described: dict[str, str] = {}
        self._described_in = Path(joined.folder, f"{loop.training.folder}.json")
        self._pause_s = min(FIRST_SAVE_S, joined.save_every_s)
        self._retry_s = FIRST_RETRY_S
        self._save_at_s = self._retry_at_s = float("-inf")
        self._look_at_s = float("-inf")
        self._sender = Sender(loop, saved.averaged)
        self.on_stop: Callable[[], None] | None = None  # writes a framework's own checkpoint of the average
        self.wish_to_save = threading.Event()
        loop.save_by_s = None
        loop.notices.is_patient = loop.notices.always_saves = True
        loop.exit_while_joining = self._exit_while_joining

    @property
    def is_leaving(self) -> bool:
        """Whether it has saved in order to exit, and has begun no step since."""
        return bool(self.reporter.facts.get("is_saved"))

    def note_data(self, sampler: object, data: object) -> None:
        if self.reporter.outcome is Outcome.STARTING:
            self._described["data"] = f"{sampler}{description.sample_of(data)}"

    def begin(self, total: int) -> None:
        """Begin a loop over `steps()`. At first, load this machine's checkpoint unless the script has a newer."""
        loop, step = self.loop, self.worker.step
        self.progress.total = total
        self.reporter.note_total(total)
        if self.reporter.outcome is not Outcome.STARTING:
            return
        length = {} if step else {"number of steps": total}  # a script that resumes may begin in a later epoch
        self._described = description.described(length | loop.settings, loop.shared, self.joined) | self._described
        has_finished = bool(loop.kept and loop.kept.exists)
        saved_step = loop.local.of_first(checkpoints.newest_step(self.folder))
        if has_finished or saved_step > 0:
            self._name_changes(has_finished)
        wins_tie = saved_step == step and self.on_stop is not None  # on a shared disk, the script's may be another's
        is_newer = not has_finished and loop.local.of_first(not step or saved_step > step or wins_tie)
        if is_newer and checkpoints.load(self.saved, self.folder, loop.shared) and self.worker.step:
            loop.peer.say(f"has its checkpoint of step {self.worker.step} in {self.folder}")
        if saved_step > 0:
            self.reporter.facts |= {"saved_step": saved_step, "saved_at": self.folder.stat().st_mtime}
        self.reporter.send(Outcome.WAITING)

    def _name_changes(self, has_finished: bool) -> None:
        say = self.loop.peer.say
        if (before := read_json(self._described_in)) is None:
            say("has no record of its earlier settings, and ignores any change to the optimizer's, such as lr")
            return
        is_strict = self.joined.rank == 0 and self.joined.settings.get("check", True)
        with noting_refusals():
            sentences = description.changes(before, self._described, has_finished, self.joined.place, is_strict)
        for sentence in sentences:
            say(sentence + ". For a new training, join under another name" * (sentence is sentences[-1]))

    def finish(self) -> None:
        """Note that the training is over. What the script writes from now on is its result."""
        if self.reporter.outcome in (Outcome.FINISHED, Outcome.STOPPED):
            return
        kept = self.loop.kept
        final = str(kept.training) if kept and kept.training.has_finished() else None
        self._keep_description()
        self.reporter.count_wait()
        self.reporter.send(Outcome.FINISHED, final=final, ended_at=env.unix_time(), problem=None, is_held=False)
        env.sleep(FILE_LAG_S)

    def with_wishes(self, flags: Flags, has_next_step: bool, all_stop: Callable[[bool], bool] | None = None) -> Flags:
        """Add what the launcher and the other commands ask for. Only the first process calls this.

        If one machine decides whether `all_stop`, they need not agree on it.
        """
        loop = self.loop
        membership = loop.lifecycle.membership
        order = Order.GO_ON
        if has_next_step and loop.takes_part:
            must_stop = loop.place.seats is not None and loop.place.seats.must_stop
            is_agreed = (
                all_stop(must_stop) if all_stop else is_last(membership, seats.STOP, self.worker.step, must_stop)
            )
            order = Order.STOP if is_agreed else Order.LEAVE if self._must_leave() else order
        must_send = bool(self._sender.requests) and membership.leads
        must_save = self.reporter.steps > 0 and (env.now() > self._save_at_s or self.wish_to_save.is_set())
        return flags._replace(order=order, must_send=must_send, must_save=must_save)

    def _must_leave(self) -> bool:
        if env.now() < self._look_at_s:
            return self.joined.leave.exists()
        if self.joined.must_leave:
            return True
        self._look_at_s = env.now() + LOOK_EVERY_S
        return False

    def obey(self, flags: Flags) -> None:
        """Save and exit if that is asked for. Call this before each step, before other workers are let in."""
        self.reporter.count_wait()
        order = Order(flags.order)
        if order is Order.STOP:
            self._stop()
        if order is Order.LEAVE and self.save_to_leave():
            self._exit()

    def save_to_leave(self) -> bool:
        """Return whether this machine may exit. If not, it trains on, so that the others need not wait."""
        if self.is_leaving:
            return True
        with self.loop.stepper.watch:
            if self.loop.local.of_first(env.now() < self._retry_at_s):
                return False
        self.loop.peer.say(f"saves step {self.worker.step} into {self.folder}, and leaves")
        if is_saved := self._save_alone():
            self.reporter.send(is_saved=True)
        else:
            self._hold()
        return is_saved

    def _stop(self) -> NoReturn:
        """Save with all others, and wait until one of them has succeeded. Its state stands for all."""
        loop = self.loop
        loop.peer.say(f"saves step {self.worker.step} into {self.folder}, and stops")
        is_saved = self._save(self.on_stop)
        loop.end_steps()  # a machine that has waited for this step's order is at a later meeting, and must not wait
        while not (holders := self._who_has(is_saved)):
            self.reporter.facts["is_stuck"] = True
            env.sleep(self._hold())
            self._answer_fetch()
            is_saved = self._save_alone()
        self.reporter.facts |= {"is_saved": True, "saved_by": None if is_saved else holders}
        self._exit()

    def _answer_fetch(self) -> None:
        """Without a disk, that is the only way to get the model out."""
        asked = self._sender.requests
        with self.loop.stepper.watch:
            must_send = self.loop.local.of_first(bool(asked) and self.loop.lifecycle.membership.leads)
        if must_send:
            self._sender.send(asked)

    def _who_has(self, is_saved: bool) -> list[int]:
        """If all have saved in one view, they resume without sending anything."""
        with self.loop.stepper.watch:
            answers = self.loop.lifecycle.peers.table([is_saved])
            if any(answers.values()) and not all(answers.values()):
                self.loop.lifecycle.peers.table([is_saved])  # nobody exits before those without a disk have heard that
        return sorted({rank // self.loop.local.stride for rank, answer in answers.items() if answer})

    def _hold(self) -> float:
        """Note that this machine should exit, but cannot save. Return the pause before its next attempt."""
        if not self.reporter.facts.get("is_held"):
            force = f"kill -QUIT {self.joined.launcher} ends it unsaved"
            self.loop.peer.say(f"DOES NOT EXIT before it has saved. Make room in {self.joined.folder}; or {force}")
        self.reporter.send(is_held=True)
        pause_s = self._retry_s
        self._retry_at_s = env.now() + pause_s
        self._retry_s = min(2 * pause_s, LONGEST_RETRY_S)
        return pause_s

    def _exit_while_joining(self) -> None:
        """A machine that was left out may have steps that nobody else has."""
        if not self.reporter.steps or self.save_to_leave():
            self._exit()
        env.sleep(FIRST_RETRY_S)

    def _exit(self) -> NoReturn:
        self.reporter.send(Outcome.STOPPED, is_held=False, is_stuck=False)
        self.loop.stepper.close()
        exit_unfinished()

    def before_step(self, flags: Flags) -> None:
        """Call this once the worker is a member. Right after a round, its state stands for all."""
        loop, membership, reporter = self.loop, self.loop.lifecycle.membership, self.reporter
        if not reporter.steps:
            self._save_at_s = env.now() + self._pause_s
        reporter.count_step()
        loop.notices.saved = self.folder, loop.shared, False
        if membership.report.get("is_replaying"):
            membership.report = membership.report | {"is_replaying": False}
        if (report := self.progress.report()) or reporter.steps == 2 or self.is_leaving:
            membership.report = report or membership.report
            reporter.send(Outcome.TRAINING, is_saved=False)
        if loop.lifecycle.has_met and flags.must_send:
            self._sender.send(self._sender.requests)
        if loop.lifecycle.has_met and flags.must_save:
            self._save_alone()

    def _save_alone(self) -> bool:
        start_s = env.now()
        self.wish_to_save.clear()
        with self.loop.alone():
            is_saved = self._save()
        self._pause_s = min(4 * self._pause_s, self.joined.save_every_s)
        self._save_at_s = env.now() + max(self._pause_s, SAVES_APART * (env.now() - start_s))
        return is_saved

    def _save(self, afterwards: Callable[[], None] | None = None) -> bool:
        """Return whether nothing is left to save. A state with NaN is not worth keeping.

        `afterwards` runs once the checkpoint is safe, and finds the same average in the model.
        """
        with ExitStack() as shown:
            try:
                shown.enter_context(self.saved.averaged())
                problem = checkpoints.save(self.saved, self.folder, self.loop.shared, False)
            except (LoopError, ConfigError) as error:
                self.loop.peer.say(f"COULD NOT SAVE: {error}")
                return self._report_save(str(error)[:LONGEST_ERROR])
            if not self._report_save(problem):
                return problem is None
            saved_model.describe(self.folder, self.loop)
            if afterwards:
                with self.loop.uploading():
                    afterwards()
        return True

    def _report_save(self, problem: str | None) -> bool:
        """Return whether this step's checkpoint is on the disk."""
        step = self.worker.step
        with self.loop.stepper.watch:  # a disk may have room for the checkpoint, but not for model.pt
            is_written = self.loop.local.of_first(os.path.exists(self.folder / f"{step}.complete"))  # noqa: PTH110
        if is_written:
            self._keep_description()
            self.reporter.send(saved_step=step, saved_at=env.unix_time(), problem=None)
        else:
            self.reporter.send(problem=f"it could not save step {step} ({problem or 'its weights are spoiled'})")
        return is_written

    def _keep_description(self) -> None:
        if self.loop.local.rank == 0:
            with suppress(OSError):
                write_json(self._described_in, self._described)
