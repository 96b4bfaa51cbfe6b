"""Ends a script's training when the script says so, begins its next one, or exits."""

import sys
from functools import cache

import torch.distributed as dist

from distsgd.core.script_process import has_ended_on_purpose, is_explained
from distsgd.errors import ConfigError
from distsgd.integrations.script_loop.exits import Exit, at_exit
from distsgd.integrations.script_loop.loop import TOTAL, ScriptLoop
from distsgd.participant.optimizer import DistributedOptimizer
from distsgd.participant.plan import Phase

ENDED_BEHIND = (
    "DOES NOT END the training, because its script has stopped in an epoch that it only passed through, as early "
    "stopping does if nothing improves. Let the script resume from its own checkpoint, or start it after the end"
)
UNKNOWN_EXIT = "DOES NOT END the training of the others, because its script may have failed. To end it, use sys.exit(0)"
_RUNNING: dict[ScriptLoop, DistributedOptimizer] = {}  # the script may drop its optimizer before it exits


def watch(loop: ScriptLoop, optimizer: DistributedOptimizer) -> None:
    _RUNNING[loop] = optimizer
    _listen()


def is_running(loop: ScriptLoop) -> bool:
    return loop in _RUNNING


def abandon(loop: ScriptLoop) -> None:
    loop.files.close()
    loop.participant.close()
    del _RUNNING[loop]


def end_training() -> None:
    """End the running training, if any. In the handler of an error, the script only cleans up."""
    for loop in [*_RUNNING] if sys.exc_info()[0] is None else ():
        participant = loop.participant
        if (
            loop.has_stepped
            and participant.takes_local_steps
            and not (participant.shows_average or loop.sees_all_saves)
        ):
            participant.say(f"has the MEAN MODEL ONLY NOW. If the script has saved it before, {TOTAL}")
        if not (participant.shows_average or participant.is_over):
            loop.show_average()
        _finish(loop)


@cache
def _listen() -> None:
    at_exit(_exit)


def _exit(how: Exit) -> None:
    try:
        _end_all(how)
    except ConfigError as error:  # Python would print a traceback
        is_explained(error)


def _end_all(how: Exit) -> None:
    for loop in [*_RUNNING]:
        participant = loop.participant
        is_one_process = participant.processes.count == 1
        if not (is_one_process or dist.is_initialized()) or _is_cut_short(loop):
            continue
        if how is Exit.FAILURE:
            if is_one_process:
                participant.close()  # this saves if a signal has ended the workers of an evaluation's loader
        elif how is Exit.SUCCESS:
            end_training()
        elif participant.is_over or loop.is_at_total:
            _finish(loop)
        elif participant.shows_average:
            _exit_in_doubt(loop)


def _exit_in_doubt(loop: ScriptLoop) -> None:
    """Without the exit code, the best sign of a regular end is that all machines exit together."""
    participant = loop.participant
    exiting = [*participant.gather("exits").values()].count("exits")
    is_alone = participant.processes.of_first(exiting < participant.present)
    if is_alone and participant.owner != participant.rank:
        participant.say(UNKNOWN_EXIT)
    elif not is_alone and participant.completed_steps >= (loop.length.steps or 0):
        _finish(loop)
    else:
        participant.report_end()


def _finish(loop: ScriptLoop) -> None:
    """Finish with the model that the script has seen, and may have saved."""
    participant = loop.participant
    loop.files.close()
    if _is_cut_short(loop):
        return
    if loop.is_behind and not loop.has_caught_up:
        participant.say(ENDED_BEHIND)
        participant.close()
    elif participant.shows_average or participant.phase in (Phase.BEHIND, Phase.FINISHED):
        participant.finish(as_it_is=participant.phase is not Phase.BEHIND)
    if participant.is_over:
        del _RUNNING[loop]


def _is_cut_short(loop: ScriptLoop) -> bool:
    """Return whether the training was stopped. The script may have caught that, and atexit sees no `SystemExit`."""
    participant = loop.participant
    is_leaving = participant.is_leaving and not loop.is_at_total and not participant.is_over
    return has_ended_on_purpose() or participant.phase is Phase.LEFT or is_leaving
