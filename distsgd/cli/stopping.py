"""`distsgd stop`: asks all machines to save and exit, or one to retire, and waits until they have."""

from distsgd.cli import status
from distsgd.cli.seat import BEAT_S, living
from distsgd.cli.terminal import say
from distsgd.core.elastic import seats
from distsgd.core.elastic.seats import Seats, key_of
from distsgd.core.environment import env
from distsgd.core.meeting.store import Store
from distsgd.errors import require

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
    while left := sorted(rank for rank in living(store, is_quick=True) if machine in (None, rank)):
        if env.now() >= say_at_s:
            say_at_s += REPEAT_S
            say(f"waits until these machines have saved and exited: {', '.join(map(str, left))}")
        env.sleep(max(BEAT_S / 4, store.poll_s))
    print(status.as_table(status.machines(store)))
