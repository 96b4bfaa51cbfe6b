"""Tells the user if workers who begin together do not go on from where the training was."""

import contextlib

from distsgd.core.elastic.membership import Membership
from distsgd.core.elastic.newest import ORIGIN
from distsgd.core.elastic.packing import State
from distsgd.own_loop.elastic.trainings import Training


def has_restarted(membership: Membership) -> bool:
    with contextlib.suppress(OSError):
        views = map(membership.settings.rendezvous.view, range(membership.view.number, 0, -1))
        return any(view.start is not None for view in views)
    return False


def report_older_start(membership: Membership, step: int) -> None:
    for rank, entry in membership.directory.entries.items():
        if rank not in membership.view.members and (reached := entry.record.get("step", 0)) > step:
            membership.settings.say(
                f"begins at step {step}, although worker {rank} had reached step {reached}. "
                "If that one returns with a newer checkpoint, all go on from there"
            )


def report_repeated_steps(membership: Membership, earlier: Training, final: State, state: State) -> None:
    """A training that extends a finished one needs a checkpoint of its last step. `final` describes that one's end."""
    step, ended = state["counters"][0], f"{earlier} has ended at step {final.get('steps')}"
    if final.get(ORIGIN) == state[ORIGIN] and step < final["steps"]:
        advice = "To extend a training from its end, call save() after its last step"
        membership.settings.say(f"REPEATS THE STEPS FROM {step}, its newest checkpoint, although {ended}. {advice}")
    elif final.get("settings") == state["settings"] and not step:
        membership.settings.say(f"begins anew at step 0. {ended}, but no worker has loaded a checkpoint of it")
