"""`distsgd stop`: asks all machines to save and exit, or one to retire, and waits until they have."""

from distsgd.cli import status
from distsgd.cli.terminal import say
from distsgd.core.elastic import seats
from distsgd.core.elastic.seats import BEAT_S, Seats, key_of, living
from distsgd.core.environment import env
from distsgd.core.meeting.store import Store
from distsgd.errors import DistsgdError, require

REPEAT_S = 20.0


def stop(store: Store, machine: int | None) -> None:
    known, running = Seats(store).refresh().ranks(), [*living(store, is_quick=True)]
    require(known, "PLACE", store, "distsgd join has started no machine there", "check its name")
    if machine is None:
        require(running, "PLACE", store, "none of its machines is running")
        store.put(f"{seats.FOLDER}/{seats.STOP}", b"")
    else:
        require(machine in known, "--machine", machine, f"must be one of the ranks {', '.join(map(str, known))}")
        store.put(key_of(machine, seats.RETIRE if machine in running else seats.RETIRED), b"")
    say_at_s = env.now()
    while left := {rank: each for rank, each in living(store, is_quick=True).items() if machine in (None, rank)}:
        for rank, record in left.items():
            if record.get("is_stuck") or (machine is not None and record.get("is_held")):
                advice = "It keeps its state, and stops as soon as it can save, so make room on its disk"
                raise DistsgdError(f"machine {rank} HAS NOT STOPPED, because {record.get('problem')}. {advice}")
        if env.now() >= say_at_s:
            say_at_s += REPEAT_S
            say(f"waits until these machines have saved and exited: {', '.join(map(str, sorted(left)))}")
        env.sleep(max(BEAT_S / 4, store.poll_s))
    rows = status.machines(store)
    print(status.as_table(rows))
    asked = [row for row in rows if row["rank"] in running and machine in (None, row["rank"])]
    if lost := [str(row["rank"]) for row in asked if row["state"] in ("failed", "silent")]:
        raise DistsgdError(f"these machines have ended WITHOUT SAVING their last steps: {', '.join(lost)}")
