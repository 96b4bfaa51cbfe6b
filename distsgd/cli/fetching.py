"""`distsgd fetch`: gets the model of the next round from a living worker, or else the newest that is stored."""

import contextlib
from pathlib import Path

from distsgd.cli import status, stored_models
from distsgd.cli.model_files import Model, Output
from distsgd.cli.terminal import plain, say
from distsgd.core.elastic import seats
from distsgd.core.elastic.stored_states import read_state
from distsgd.core.environment import env
from distsgd.core.files import Row
from distsgd.core.meeting.blobs import delete_blob
from distsgd.core.meeting.store import Store, get_json
from distsgd.core.network.streams import reason
from distsgd.errors import ConfigError, DistsgdError
from distsgd.own_loop.joined.sending import FOR_FOLDER

POLL_S = 0.5
REPEAT_S = 20.0
BEFORE_TRAINING = {"starting", "restarting", "waiting"}
ELSEWHERE = "fetch on a machine that has trained, with the --folder of its distsgd join, or take what its script saved"


def fetch(store: Store, output: str | Path, root: Path, away: DistsgdError | None) -> None:
    """`root` is the folder of `distsgd join` on this machine. `away` says why the meeting place cannot be used."""
    target = Output(output)
    model = None
    if not away:
        try:
            model = _download(store, target.is_folder) or stored_models.newest(store, root, is_away=False)
        except OSError as error:  # the server may end with its training
            away = DistsgdError(f"cannot use {store} ({reason(error)})")
    if away:
        if (model := stored_models.newest(store, root, is_away=True)) is None:
            raise DistsgdError(f"{away}. --folder {root} has no model of it either; {ELSEWHERE}")
        say(f"{store} does not answer, so the model comes from {root}")
    if model is None:
        problem = f"no machine that distsgd join has started is training there, and --folder {root} has no model of it"
        raise ConfigError("PLACE", store, problem, ELSEWHERE)
    target.write(model)
    print(plain(f"{output} has {model.what}{target.advice(model)}"))


def _download(store: Store, is_for_folder: bool) -> Model | None:
    """Ask a training machine, whose `own_loop/joined/sending.py` answers. Return None once no machine trains."""
    if not _is_training(store):
        return None
    label = env.new_name() + FOR_FOLDER * is_for_folder
    request = f"{seats.FOLDER}/{seats.FETCH}{label}"
    answer = f"{seats.FETCHED}/{label}"
    say_at_s = env.now() + REPEAT_S / 4
    store.put(request, b"")
    try:
        while not (about := get_json(store, answer)):
            if env.now() > say_at_s:
                if not _is_training(store):
                    return None
                say_at_s += REPEAT_S
                say("waits for the end of the round, and for the model to reach the meeting place")
            env.sleep(max(POLL_S, store.poll_s))
        return _read(store, answer, about)
    finally:
        with contextlib.suppress(OSError):
            store.delete(request)
            delete_blob(store, answer)


def _read(store: Store, key: str, about: Row) -> Model:
    if "problem" in about:
        raise DistsgdError(f"{about['problem']}; make room there, and fetch again")
    state = read_state(store, key)
    what = f"the model of step {about.get('step')}"
    if about.get("is_for_folder"):
        return Model(state["weights"], what, False, state["pretrained"])
    return Model(state, what, bool(about.get("frozen")), {"keys": {}} if about.get("is_pretrained") else {})


def _is_training(store: Store) -> bool:
    states = _states(store)
    if states & BEFORE_TRAINING and "training" not in states:
        env.sleep(2 * seats.BEAT_S)  # a launcher's record lags behind its first steps
        states = _states(store)
    return "training" in states


def _states(store: Store) -> set[str]:
    return {each["state"] for each in status.machines(store) if each["restarts"] is not None}
