"""What the launcher does with its command. Nothing here reads a clock or does I/O, so tests can replay any sequence."""

import signal
from dataclasses import KW_ONLY, dataclass, field
from enum import Enum, auto
from typing import NamedTuple

from distsgd.core.files import Row
from distsgd.core.joined import EXACT, GROW, SPLIT, Outcome

FIRST_PAUSE_S = 1.0  # before a restart
LONGEST_PAUSE_S = 60.0
RETIRING_S = 15.0  # the time that an added machine gets to save, before it is ended
STOPPING_S = 120.0  # the same if all machines stop. They may be in an evaluation
CANNOT_START = 2, 126, 127  # the exit codes for wrong arguments, and for a program that cannot be run or found
CONTINUES = "The same command continues the training"
NOT_DISTRIBUTED = (
    "use an optimizer of torch.optim, Trainer, Accelerate, Lightning or distsgd.DistributedOptimizer, "
    "and start Python without -I, -E or -S, and with this PYTHONPATH"
)


@dataclass(frozen=True)
class Situation:
    """All that a decision depends on. `core/joined.py` lists the keys of the command's `report` and `error`."""

    report: Row
    error: Row = field(default_factory=dict)
    signals: tuple[int, ...] = ()
    must_stop: bool = False
    must_retire: bool = False
    has_lost_rank: bool = False
    is_script_running: bool = False  # the process that has trained. It may be saving its results
    _: KW_ONLY
    is_added: bool = False  # another machine owns the job, and has its state
    asked_s: float = 0.0  # how long ago `distsgd stop` has asked it to exit
    hangs: bool = False  # the training has finished without it, because its script stood still

    @property
    def outcome(self) -> Outcome:
        return Outcome(self.report.get("state", Outcome.STARTING))

    @property
    def must_leave(self) -> bool:
        return bool(self.signals) or self.must_retire or self.has_lost_rank

    @property
    def must_end(self) -> bool:
        return bool(self.signals) or self.must_retire or self.must_stop

    @property
    def is_overdue(self) -> bool:
        """Whether an added machine has had enough time to obey `distsgd stop`."""
        is_training = self.outcome in (Outcome.WAITING, Outcome.TRAINING) and not self.report.get("is_held")
        return self.is_added and is_training and self.asked_s > (RETIRING_S if self.must_retire else STOPPING_S)

    def position(self, key: str) -> tuple[int, int]:
        """Return the number of the training, and its `step` or its `saved_step`."""
        return self.report.get("training") or 0, self.report.get(key) or 0


class Action(Enum):
    """What to do with a command that is running."""

    WAIT = auto()
    ASK_TO_LEAVE = auto()  # it saves first
    INTERRUPT = auto()  # pass the signal on
    KILL = auto()


class Restart(NamedTuple):
    """The decision to start the command again."""

    pause_s: float
    message: str
    reason: str = ""


class End(NamedTuple):
    """The decision to end the launcher. `status` shows the state, and the reason if something has gone wrong."""

    state: str
    code: int
    message: str = ""
    reason: str = ""


def while_running(now: Situation) -> Action:
    """Of the signals, only SIGQUIT kills a command that has a state, however many others come."""
    if signal.SIGQUIT in now.signals or now.is_overdue or now.hangs:
        return Action.KILL
    if now.outcome is Outcome.ALONE:
        return Action.INTERRUPT if now.signals else Action.WAIT
    if now.outcome is Outcome.STARTING and (now.must_leave or now.must_stop):
        return Action.KILL
    is_past_script = now.outcome is Outcome.FINISHED and not now.is_script_running
    if is_past_script and {signal.SIGINT, signal.SIGTERM} & {*now.signals}:
        return Action.INTERRUPT
    return Action.ASK_TO_LEAVE if now.must_leave else Action.WAIT


class Restarts:
    """The count of a command's crashes in a row. Only a checkpoint beyond all earlier crashes resets it."""

    def __init__(self, most: int) -> None:
        self.most = most
        self.in_a_row = 0
        self.in_all = 0
        self._furthest = 0, 0
        self._has_trained = False

    def after_exit(self, code: int, now: Situation, has_results: bool) -> Restart | End:
        """`has_results` says that the script has written files since its training has finished."""
        self._has_trained |= now.position("step") > (0, 0)
        has_raised = bool(now.error) and now.error.get("pid") == now.report.get("pid")  # a pipe hides its exit code
        if now.outcome is Outcome.FINISHED and code == 0 and not has_raised:
            return End(Outcome.FINISHED, 0)
        if now.outcome is Outcome.ALONE:
            return end_alone(code)
        if now.must_end or (now.outcome is Outcome.STOPPED and not now.has_lost_rank):
            return early_end(now)
        if now.hangs:
            return Restart(0.0, "the script still hangs, so it starts again to take the final model")
        if now.has_lost_rank:
            return Restart(0.0, "another machine has taken this one's rank while it was away")
        if now.outcome is Outcome.REFUSED:
            message = "the command was refused, as it says above, so it is not started again"
            return End(Outcome.REFUSED, 2, message, now.error.get("text", ""))
        if code == 0 and not now.error:
            return _unfinished(now.outcome)
        return self._after_crash(code or 1, now, has_results)

    def _after_crash(self, code: int, now: Situation, has_results: bool) -> Restart | End:
        reason = f"the command {_how_it_ended(code)}" + (f" ({now.error['text']})" if now.error else "")
        if self._has_progressed(now):
            self.in_a_row = 0
        self._furthest = max(self._furthest, now.position("step"))
        is_mistake = now.error.get("is_mistake") or (code in CANNOT_START and now.outcome is Outcome.STARTING)
        if is_mistake and not self._has_trained:
            why = "That looks like a mistake, so it is not started again"
        elif now.outcome is Outcome.FINISHED and (has_results or code > 0):  # its results may lie anywhere
            why = "Its training had finished, and a restart could overwrite what it has saved since"
        elif self.in_a_row >= self.most:
            why = f"This machine gives up after {self.in_a_row} restarts without progress (--restarts)"
        else:
            pause_s = min(LONGEST_PAUSE_S, FIRST_PAUSE_S * 2 ** min(self.in_a_row, 30))
            self.in_a_row += 1
            self.in_all += 1
            count = f"{self.in_a_row} of {self.most} times"
            return Restart(pause_s, f"{reason}, and starts again in {pause_s:g} s ({count})", reason)
        return End("failed", code if code > 0 else 128 - code, f"{reason}. {why}", reason)

    def _has_progressed(self, now: Situation) -> bool:
        return now.position("saved_step") > self._furthest


def end_alone(code: int) -> End:
    """That of a script which has trained without distsgd."""
    return End("failed", code if code > 0 else 128 - code) if code else End(Outcome.FINISHED, 0)


def without_copies(restart: Restart, folder: str, problem: str | None) -> End:
    """Give up a restart, because it could overwrite results of which there is no copy."""
    reason = f"{restart.reason or restart.message}, and its results cannot be copied to {folder} ({problem})"
    return End("failed", 1, f"{reason}. A restart could overwrite them, so make room first. {CONTINUES}", reason)


def early_end(now: Situation) -> End:
    """A preempted machine is expected back, so the others go on counting it."""
    is_for_good = now.must_retire or (now.signals[:1] == (signal.SIGINT,) and not now.must_stop)
    state = "retired" if is_for_good else Outcome.STOPPED if now.must_stop and not now.signals else "left"
    code = 128 + now.signals[0] if now.signals else int(state == "left")
    _, step = now.position("step")
    _, saved = now.position("saved_step")
    if now.outcome is Outcome.FINISHED:
        reason = "its training has finished, but the rest of its command has not"
        return End(state, code or 1, f"this machine has {state}: {reason}. The same command runs that again", reason)
    if holders := now.report.get("saved_by"):
        reason = f"it could not save step {step}, so it needs the checkpoint of machine {holders[0]}"
        return End(state, code, f"this machine has {state}, but {reason}. {CONTINUES}", reason)
    if now.is_overdue:
        return End(state, code, f"this machine has {state} without saving, as its script did not react. {CONTINUES}")
    if now.outcome is Outcome.TRAINING and not now.report.get("is_saved"):
        reason = f"it has ended WITHOUT SAVING its steps after step {saved}"
        message = f"this machine has {state}, but {reason}. {CONTINUES} from there, or with the other machines"
        return End(state if now.signals else "failed", code or 1, message, reason)
    return End(state, code, f"this machine has {state}. {CONTINUES}")


def _how_it_ended(code: int) -> str:
    if code > 0:
        return f"has exited with {code}"
    if code == -signal.SIGKILL:
        return "was killed (SIGKILL, which the system also sends when memory runs out)"
    return f"was ended by signal {-code} ({signal.strsignal(-code) or 'unknown'})"


def _unfinished(outcome: Outcome) -> End:
    if outcome is Outcome.STARTING:
        reason = "the command has ended WITHOUT JOINING the others"
        return End(Outcome.REFUSED, 2, f"{reason}, so any training was alone; {NOT_DISTRIBUTED}", reason)
    reason = "the command has ended before the training"
    advice = "A script that makes a DistributedOptimizer must end with optimizer.finish()"
    return End("left", 1, f"{reason}, so its model may not be that of the others. {advice}", reason)


def keeps_serving(signals: tuple[int, ...]) -> bool:
    """Return whether the server stays for the others. Any other signal says that this machine is going down."""
    return {*signals} <= {signal.SIGINT, signal.SIGHUP}


def run_to_join(stored: Row, own: Row, machines: int | None, are_others_there: bool, batch: str | None = None) -> Row:
    """Choose between the place's and this folder's record of the run, and a new one. Only a step binds the flags.

    The record of an earlier release has no `method`, which is then "auto", and maybe no `batch`, which then grows.
    """
    if stored and (stored["has_stepped"] or are_others_there):
        return {"batch": GROW} | stored
    if own.get("has_stepped"):
        return {"batch": GROW} | own
    last = stored or own
    batch = batch or last.get("batch", SPLIT)
    method = EXACT if batch == SPLIT else "auto"
    return {"machines": machines or last.get("machines"), "batch": batch, "method": method, "has_stepped": False}
