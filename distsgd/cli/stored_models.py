"""Finds the newest model of a run that nobody trains: a final one, or that of a checkpoint on this machine."""

import pickle
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from distsgd.cli.model_files import Model
from distsgd.cli.own_folder import folders_of, record_in
from distsgd.cli.terminal import mapping, number
from distsgd.core.elastic.seats import Seats, key_of
from distsgd.core.files import Row
from distsgd.core.joined import CHECKPOINT, FINAL_MODELS, Outcome
from distsgd.core.meeting.folder import Folder
from distsgd.core.meeting.store import Store, get_json
from distsgd.errors import ConfigError, DistsgdError, require
from distsgd.own_loop.elastic.trainings import Training, last_training, named_weights
from distsgd.own_loop.joined import saved_model


class Stored(NamedTuple):
    """A model that has not been read yet."""

    training: Training
    record: Row  # of the launcher that keeps it; empty in the meeting place
    step: int | None = None  # None: it is a final model
    is_average: bool = True

    @property
    def newness(self) -> tuple[int, bool, int, bool]:
        return self.training.number, self.step is None, self.step or 0, self.is_average


def newest(store: Store, root: Path, is_away: bool) -> Model | None:
    """Return the newest model within reach. Its text says if a machine has got further."""
    folders = folders_of(root, store)
    folders = [each for each in folders if record_in(each).get("place") == str(store)] or folders
    found = [each for folder in folders for each in _stored_in(folder)]
    records = _kept_records(folders)
    if not is_away:
        shared = {rank: get_json(store, key_of(rank)) for rank in Seats(store).refresh().ranks()}
        if (last := last_training(store)).has_finished():  # an earlier run may have had the same name
            found = [Stored(last, {})]
            records = []
        records += [record | {"rank": rank} for rank, record in shared.items()]
    if not found:
        return None
    best = max(found, key=lambda each: each.newness)
    try:
        model = _final(best.training, store) if best.step is None else _checkpoint(best, best.step, root)
    except DistsgdError:
        raise
    except (OSError, RuntimeError, EOFError, pickle.UnpicklingError) as error:
        why = str(error).partition("\n")[0]
        raise DistsgdError(f"cannot read {best.training} ({why}); try again, or fetch on another machine") from None
    place = best.record.get("place", str(store))
    other_place = f". That run has met at ANOTHER ADDRESS, {place}" * (place != str(store))
    return model._replace(what=model.what + other_place + _warning(best, records, is_away))


def _stored_in(folder: Path) -> Iterator[Stored]:
    record = record_in(folder)
    last = last_training(Folder(folder / FINAL_MODELS))
    yield from (Stored(each, record) for each in (last, last.earlier) if each.has_finished())
    last = last_training(Folder(folder / CHECKPOINT))
    path = folder / CHECKPOINT / last.folder
    if (step := saved_model.complete_step(path)) >= 0:
        is_alone = record.get("others") == {} and len(mapping(record.get("members"))) == 1
        yield Stored(last, record, step, is_alone or saved_model.has_average(path, step))


def _kept_records(folders: list[Path]) -> list[Row]:
    own = [*map(record_in, folders)]
    return own + [other | {"rank": rank} for each in own for rank, other in mapping(each.get("others")).items()]


def _final(training: Training, store: Store) -> Model:
    final = training.read_final(0, None)
    problem = "its training has finished, and was sharded or not started by distsgd join"
    require("entries" in final, "PLACE", store, problem, "take the model that its script has saved")
    what = f"the trained weights of the final model, of step {final['steps']}, from {training}"
    return Model(named_weights(final), what, bool(final["entries"].get("frozen")), final.get("pretrained", {}))


def _checkpoint(stored: Stored, step: int, root: Path) -> Model:
    weights, names = saved_model.read(Path(str(stored.training)), step)
    if weights is None:
        problem = f"only the script can read its checkpoint of step {step}, which is sharded or lacks the names"
        raise ConfigError("--folder", root, problem, "repeat distsgd join, and fetch then or after distsgd stop")
    what = f"the model of step {step}, from {stored.training}"
    what += ". It is this machine's, and not the average of all" * (not stored.is_average)
    return Model(weights, what, bool(names.get("entries", {}).get("frozen")), names["pretrained"])


def _warning(stored: Stored, records: list[Row], is_away: bool) -> str:
    def progress(record: Row) -> tuple[float, float]:
        return number(record.get("training")) or 0, number(record.get("step")) or 0

    furthest = max(records, key=progress, default={})
    training, step = progress(furthest)
    start = f". It is NOT THE NEWEST: machine {furthest.get('rank')} has"
    if training > stored.training.number:
        return f"{start} begun the command's next training"
    if stored.step is None:
        return ""
    if (training, step) > (stored.training.number, stored.step):
        return f"{start} {'finished at' if furthest.get('state') == Outcome.FINISHED else 'reached'} step {step}"
    is_doubtful = is_away and not (stored.is_average and stored.record.get("has_ended"))
    return ". The training MAY HAVE GONE ON since" * is_doubtful
