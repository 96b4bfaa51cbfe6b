"""`distsgd fetch`: gets the model of the next round from a living worker, or the final one."""

import contextlib
from pathlib import Path
from typing import Any

from distsgd.cli import status
from distsgd.cli.terminal import plain, say
from distsgd.core.elastic import seats
from distsgd.core.environment import env
from distsgd.core.files import replacing
from distsgd.core.meeting.blobs import delete_blob
from distsgd.core.meeting.store import Store, get_json
from distsgd.errors import ConfigError, require

POLL_S, REPEAT_S = 0.5, 20.0


def fetch(store: Store, output: Path) -> None:
    require(not output.exists(), "--output", output, "exists already", "name another file, or delete this one")
    require(output.absolute().parent.is_dir(), "--output", output, "its folder does not exist")
    import torch

    weights, what = _current(store) or _final(store)
    with replacing(output) as draft, draft.open("wb") as file:
        torch.save(weights, file)
    print(plain(f"{output} has {what}"))


def _current(store: Store) -> tuple[dict[str, Any], str] | None:
    """Return None once no machine trains."""
    from distsgd.core.elastic.stored_states import read_state

    label, say_at_s = env.new_name(), env.now() + REPEAT_S / 4
    request, answer = f"{seats.FOLDER}/{seats.FETCH}{label}", f"{seats.FETCHED}/{label}"
    if not _is_training(store):
        return None
    store.put(request, b"")
    try:
        while not (about := get_json(store, answer)):
            if env.now() > say_at_s:
                if not _is_training(store):
                    return None
                say_at_s += REPEAT_S
                say("waits for the end of the round, and for the model to reach the meeting place")
            env.sleep(max(POLL_S, store.poll_s))
        rest = ". It lacks the frozen weights, so load it with strict=False" * bool(about.get("frozen"))
        return read_state(store, answer), f"the model of step {about.get('step')}{rest}"
    finally:
        with contextlib.suppress(OSError):
            store.delete(request)
            delete_blob(store, answer)


def _is_training(store: Store) -> bool:
    return any(each["state"] == "training" and each["restarts"] is not None for each in status.machines(store))


def _final(store: Store) -> tuple[dict[str, Any], str]:
    from distsgd.own_loop.elastic.trainings import last_training, named_weights

    if not (training := last_training(store)).has_finished():
        problem = "no machine that distsgd join has started is training there"
        raise ConfigError("PLACE", store, problem, "after distsgd stop, each machine has a model.pt in its --folder")
    final = training.read_final(0, None)
    problem = "its training has finished, and was sharded or not started by distsgd join"
    require("entries" in final, "PLACE", store, problem, "take the model that its script has saved")
    return named_weights(final), f"the trained weights of the final model, of step {final['steps']}"
