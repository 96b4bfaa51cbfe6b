"""`distsgd status`: reads the records that launchers and workers keep in the meeting place anyway."""

import json
import math
import re
import sys
from typing import Any

from distsgd.cli.seat import living
from distsgd.cli.terminal import plain, table
from distsgd.core.elastic.rendezvous import Rendezvous, is_fresh
from distsgd.core.elastic.seats import Seats, key_of
from distsgd.core.environment import env
from distsgd.core.files import Row
from distsgd.core.meeting.store import Store, get_json
from distsgd.core.network.streams import reason
from distsgd.errors import require

EVERY_S = 2.0
CLEAR = "\x1b[H\x1b[J"
STAGES = {"WAITING": "waiting", "FOLLOWING": "catching up", "RECEIVING": "catching up", "EXCLUDED": "rejoining"}
NUMBERS = "total", "steps_per_s", "loss", "wait_share", "sent_bits_per_s", "link_bits_per_s", "latency_s"


def show(store: Store, watches: bool, form: str) -> None:
    found = machines(store)
    require(found, "PLACE", store, "no machine has joined there", "check its name")
    while True:
        start = CLEAR if watches and form == "table" and sys.stdout.isatty() else ""
        text = json.dumps({"place": str(store), "machines": found}) if form == "json" else as_table(found)
        print(start + text + "\n" * (watches and form == "table"), flush=True)
        if not watches:
            return
        found = _next(store)


def _next(store: Store) -> list[Row]:
    has_said = False
    while True:
        env.sleep(EVERY_S)
        try:
            return machines(store)
        except OSError as error:
            if not has_said:
                has_said = True
                print(f"{plain(store)} is away ({plain(reason(error))}). Ctrl-C stops watching", file=sys.stderr)


def last_training(store: Store) -> str:
    found = (re.fullmatch(r"training-(\d+)", name) for name in store.names(""))
    return f"training-{max((int(each[1]) for each in found if each), default=0)}"


def machines(store: Store) -> list[Row]:
    """Return a row for each rank. Workers that `distsgd join` has not started only tell their step."""
    rendezvous, alive = Rendezvous(last_training(store), store), living(store, is_quick=True)
    if not (ranks := Seats(store).refresh().ranks()):
        members = rendezvous.records_of_members()
        states = {rank: {"state": "training" if is_fresh(each) else "silent"} for rank, each in members.items()}
        return [_row(rank, each | states[rank], each) for rank, each in members.items()]
    rows = []
    for rank in ranks:
        launcher = alive.get(rank) or get_json(store, key_of(rank))
        if rank not in alive and not launcher.get("has_ended"):
            launcher |= {"state": "silent", "step": rendezvous.record(rank).get("step")}
        is_running = rank in alive and launcher.get("state") in ("waiting", "training")
        rows.append(_row(rank, launcher, rendezvous.record(rank) if is_running else {}))
    return rows


def _row(rank: int, launcher: Row, worker: Row) -> Row:
    """Records come from other machines, so each value is checked."""
    report = _mapping(worker.get("report"))
    row = {"rank": rank, "machine": str(launcher.get("machine", ""))}
    row["state"] = STAGES.get(str(report.get("stage")), str(launcher.get("state", "")))
    row |= {"step": _number(worker.get("step", launcher.get("step"))), "restarts": _number(launcher.get("restarts"))}
    row |= {key: _number(report.get(key)) for key in NUMBERS}
    row["method"] = str(report["method"]) if "method" in report else None
    return row | {"links": {str(other): str(kind) for other, kind in _mapping(report.get("links")).items()}}


def _mapping(value: Any) -> Row:
    return value if isinstance(value, dict) else {}


def _number(value: Any) -> float | None:
    return value if isinstance(value, int | float) and abs(value) < 1e18 and math.isfinite(value) else None


def as_table(rows: list[Row]) -> str:
    header = "rank", "machine", "state", "step", "steps/s", "loss", "waits", "method", "sends", "link", "restarts"
    return table([header, *map(_cells, rows)])


def _cells(row: Row) -> list[object]:
    def shown(key: str, form: str) -> str:
        return "-" if row[key] is None else format(row[key], form)

    step = shown("step", ",.0f") + (f" of {row['total']:,.0f}" if row["total"] else "")
    link = [" and ".join(sorted({*row["links"].values()}))] if row["links"] else []
    if row["link_bits_per_s"] and row["latency_s"] is not None:
        link += [_rate(row["link_bits_per_s"]), f"{1000 * row['latency_s']:.3g} ms"]
    speed = shown("steps_per_s", ".3g"), shown("loss", ".4g"), shown("wait_share", ".0%")
    traffic = row["method"] or "-", _rate(row["sent_bits_per_s"]), ", ".join(link) or "-"
    return [row["rank"], row["machine"], row["state"], step, *speed, *traffic, shown("restarts", ".0f")]


def _rate(bits_per_s: float | None) -> str:
    if bits_per_s is None:
        return "-"
    unit, size = next((each for each in (("G", 1e9), ("M", 1e6)) if bits_per_s >= 0.9995 * each[1]), ("k", 1e3))
    return f"{bits_per_s / size:.3g} {unit}bit/s"
