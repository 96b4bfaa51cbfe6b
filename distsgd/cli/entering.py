"""Brings the meeting place and this machine's folder up to date with each other, before the command starts.

The functions raise `OSError` as a `Store` does, and can be repeated.
"""

import contextlib
from pathlib import Path

from distsgd.cli.decisions import run_to_join
from distsgd.cli.own_folder import record_in
from distsgd.cli.terminal import number, say
from distsgd.core.elastic import seats
from distsgd.core.elastic.seats import Seats, key_of, living
from distsgd.core.environment import env
from distsgd.core.files import Row, read_json, write_json
from distsgd.core.joined import CHECKPOINT, FINAL_MODELS, GROW
from distsgd.core.meeting.client import Client
from distsgd.core.meeting.store import Store, as_json, get_json
from distsgd.errors import DistsgdError, require

RUN = "run.json"
BEGUN = "begun.json"


def agree_on_run(store: Store, folder: Path, machines: int | None, batch: str | None = None) -> Row:
    """Return the run's record. `machines` and `batch` only count if this machine begins the run."""
    stored = get_json(store, RUN)
    own = read_json(folder / RUN) or {}
    if stored and "has_stepped" not in stored:  # an earlier release has written it
        stored["has_stepped"] = any(name.startswith("view-") for name in store.names("training-0/team"))
    if own:
        own["has_stepped"] = any(any((folder / name).glob("*/*.pt")) for name in (CHECKPOINT, FINAL_MODELS))
    is_open = bool(stored) and not stored["has_stepped"]
    are_others_there = is_open and bool(living(store))
    run = run_to_join(stored, own, machines, are_others_there, batch)
    remedy = "to join a run that has begun, check its address and name. To begin a run, give the number of machines"
    if isinstance(store, Client) and store.is_here and store.address.is_loopback:
        remedy += f". If port {store.address.port} should be a tunnel to another machine, open the tunnel first"
    require(run["machines"], "--machines", ..., f"is needed, because nobody has begun {store} yet", remedy)
    if is_open and not are_others_there:
        if not run["has_stepped"]:
            _forget_start(store, run["machines"])
        store.put(RUN, as_json(run))
    store.create(RUN, as_json(run))
    run |= {"batch": GROW} | (get_json(store, RUN) or run)
    with contextlib.suppress(OSError):
        write_json(folder / RUN, run)
    if run["batch"] == GROW and machines not in (None, run["machines"]):
        advice = "To change that, use another name" if run["has_stepped"] else "To change that, stop the others first"
        say(f"{store} has begun with --machines {run['machines']}, and its epochs keep their number of steps. {advice}")
    return run


def begun_at(store: Store) -> float:
    """Return the Unix time of the run's first start. A newer file in a script's folder comes from this run."""
    now = env.unix_time()
    store.create(BEGUN, as_json({"time": now}))
    return min(now, number(get_json(store, BEGUN).get("time")) or now)


def note_first_step(store: Store, run: Row) -> None:
    store.put(RUN, as_json(run | {"has_stepped": True}))


def _forget_start(store: Store, machines: int) -> None:
    """Delete what a start without a step has left."""
    for folder in ("lengths-0", "training-0/team"):
        for name in store.names(folder):
            store.delete(f"{folder}/{name}")
    for rank in Seats(store).refresh().ranks():
        if rank >= machines:
            store.delete(key_of(rank))


def end_earlier_stop(store: Store) -> None:
    if Seats(store).refresh().must_stop:
        if any(record.get("is_stopping") for record in living(store).values()):
            raise DistsgdError(f"{store} is being stopped; join again when distsgd stop has ended")
        store.delete(f"{seats.FOLDER}/{seats.STOP}")


def hand_over_final_models(store: Store, folder: Path) -> None:
    """Upload the final models that the place lacks, because it was away or full when this machine finished."""
    for file in sorted((folder / FINAL_MODELS).glob("training-*/final.pt")):
        if {"final", "final.pt"}.isdisjoint(store.names(file.parent.name)):
            from distsgd.own_loop.elastic.trainings import upload_final  # it imports torch

            say(f"this machine has the final model of {store}, and hands it over to the others")
            upload_final(file.parent, store)
            _hand_over_record(store, record_in(folder))


def _hand_over_record(store: Store, last: Row) -> None:
    """The place has missed this machine's last record too. The others' summaries tell from it who has which files."""
    if last.get("has_ended") and (stored := get_json(store, key_of(last["rank"]))):
        is_own = all(stored.get(key) == last.get(key) for key in ("machine", "working_folder"))
        if is_own and stored["time"] < last["time"]:
            store.put(key_of(last["rank"]), as_json(stored | {key: last[key] for key in last.keys() - {"others"}}))
