"""A stand-in for a training, without torch. It reports what report.json holds, until the file ../finish exists."""

import os
import sys
import time
from pathlib import Path

from distsgd.core.elastic.seats import Seats
from distsgd.core.files import read_json, write_json
from distsgd.core.joined import Outcome, joined
from distsgd.core.meeting.places import store_at

launcher = joined()
seats = Seats(store_at(launcher.place, "place"))
write_json(Path("told.json"), launcher._asdict() | {"arguments": sys.argv[1:]})
print("the script runs")
totals = {"steps": 5, "training_s": 9, "wait_s": 1, "has_lacked": True, "data_share": 0.5}
while True:
    report = read_json(Path("report.json")) or {}
    facts = {} if "idle" in report else {"step": 5, "training": 0, "totals": totals, "pid": os.getpid(), **report}
    if Path("../finish").exists():
        launcher.report(Outcome.FINISHED, ended_at=time.time(), **facts)
        break
    if launcher.must_leave or seats.refresh().must_stop:
        launcher.report(Outcome.STOPPED, **facts)
        sys.exit(75)
    launcher.report(Outcome.TRAINING if facts else Outcome.WAITING, **(facts or report))
    time.sleep(0.1)
