"""Makes emulated links change on time."""

import threading
import time
from typing import Any

from distsgd.core.clock import TrainingClock
from distsgd.runner.cluster import make
from distsgd.runner.emulation import cabling
from distsgd.runner.emulation.switch import DUE
from distsgd.runner.settings.schema import Config

POLL_S = 0.005


def announce(config: Config, clock: TrainingClock, store: Any) -> None:
    """Start a thread on rank 0 that notifies the switch when a link change is due. It needs its own `store` client."""
    times = cabling.changes(make.network(config).named)

    def watch() -> None:
        for time_s in times:
            while clock.stands or clock.now() < time_s:
                time.sleep(POLL_S)
            store.set(DUE.format(time_s), "")

    threading.Thread(target=watch, name="links", daemon=True).start()
