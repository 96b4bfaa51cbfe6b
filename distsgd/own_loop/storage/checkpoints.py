"""`optimizer.save` and `optimizer.load`: a folder with the average model and each rank's own state.

model.pt               the `state_dict` of the workers' average. `load` does not need it
model.json             with `elastic`: its step, and whether it is the final model
200.rank0-of-2.pt      one rank's state. The number is the step, or larger if an earlier save has used it
200.complete           all ranks have written their files. Only then are the files of older saves deleted

Ranks may have different disks, so they tell each other what they see. With `elastic`, each worker saves by itself.
The folder may be in a bucket: see `bucket_checkpoints.py`. Workers that meet in a bucket keep a copy there.
"""

import os
import re
import uuid
import weakref
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import torch
from torch import nn
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler

from distsgd.core.elastic.packing import State
from distsgd.core.elastic.soundness import size_of
from distsgd.core.files import write_json
from distsgd.core.mapped_files import detach_from_files
from distsgd.core.meeting import places
from distsgd.core.meeting.bucket import Bucket
from distsgd.core.retention import outdated
from distsgd.errors import ConfigError, require
from distsgd.own_loop.elastic.handover import Stateful, plain_numbers
from distsgd.own_loop.elastic.membership import ElasticLoop, Postponed
from distsgd.own_loop.ranks.layout import Layout
from distsgd.own_loop.ranks.together import NotSavedError, gather, saving_into, say, together
from distsgd.own_loop.script import random_states
from distsgd.own_loop.script.flat_model import local
from distsgd.own_loop.stepper import Stepper
from distsgd.own_loop.storage.bucket_checkpoints import download, is_postponed, upload, uploaders
from distsgd.own_loop.storage.bucket_saves import BucketSaves
from distsgd.own_loop.storage.model_state import (
    check_frozen,
    checksums,
    frozen_keys,
    join_shards,
    load_untrained,
    plain_names,
    untrained,
    unwrapped_state,
)
from distsgd.own_loop.storage.placing import on_gpu, placed
from distsgd.own_loop.storage.saving import KEY, is_from_here
from distsgd.own_loop.storage.sharded_states import to_own_mesh
from distsgd.own_loop.storage.uploads import Uploads

FORMAT, MODEL, ABOUT_MODEL = 1, "model.pt", "model.json"
NAME = re.compile(r"(\d+)\.(?:complete|rank(\d+)-of-(\d+)\.pt)")
Folder = str | os.PathLike[str]
Saveable = Stateful | torch.Generator


@dataclass(eq=False)
class Subject:
    """The training that is saved or loaded, and what one save must know of the earlier ones."""

    optimizer: Optimizer  # a weak proxy of the script's, whose hooks may change the state
    stepper: Stepper
    loop: ElasticLoop | None
    averaged: Callable[[], AbstractContextManager[None]]
    total: int | None = None  # of the last `steps()`, until `finish()` or a load
    loaded_step: int = 0
    frozen: dict[str, str] | None = None  # the checksums of the weights that frozen=False leaves out


class File(NamedTuple):
    number: int
    rank: int | None  # None: the mark that the save is complete
    ranks: int | None
    path: Path


def save(subject: Subject, folder: Folder, objects: Sequence[Saveable], frozen: bool = True) -> str | None:
    """Replace the folder's checkpoint. If this fails or is killed, the last one can still be loaded.

    Return the reason if an elastic worker's disk has not taken it.
    """
    stepper, (path, saves) = subject.stepper, _checked(subject, folder, objects)
    mesh, model, loop = stepper.worker.mesh, stepper.flat.model, subject.loop
    stepper.watch.meet("save()")
    if all(gather(stepper, _skips_epoch(subject))):
        where = f"the loop is at step {subject.total}, which the training has already passed"
        say(stepper, f"does not save into {folder}, because {where}")
        return None
    if loop:
        loop.undo_skipped_epoch()
    label = max(gather(stepper, uuid.uuid4().hex))
    with subject.averaged():
        if any(gather(stepper, stepper.worker.faults.is_spoiled)):  # as by NaN, so its last checkpoint stays
            return None
        if any(gather(stepper, size_of(map(local, stepper.flat.parameters)).has_nan)):
            say(stepper, f"DOES NOT SAVE step {stepper.worker.step}, because its weights have NaN")
            return None
        weights = unwrapped_state(model)
        state = {"format": FORMAT, "label": label, "optimizer": plain_numbers(subject.optimizer.state_dict())}
        state["model"] = untrained(weights, model, stepper.flat.parameters)
        if not frozen:
            state["frozen"] = _unchanged(subject, state["model"])
            for key in state["frozen"]:
                del state["model"][key], weights[key]
        if loop and loop.notices.is_resumed_from(folder):
            state["resumed_at"], loop.notices.saved = str(loop.place.store), (folder, objects, frozen)
        leads = loop.leads if loop else 0 in mesh.row  # elastic's 0 may be absent
        if writes_model := path is not None and (_is_for_the_model(stepper, loop, path) if loop else leads):
            join_shards(weights, keep=mesh.local_rank == 0)
        with together(stepper, f"save into {folder}"):
            state |= {"kinds": _kinds(objects), "objects": [*map(_state_of, objects)]}
            state["on_gpu"] = [*map(on_gpu, objects, state["objects"])]
            state["random"] = random_states.read(stepper.flat.device)
            if loop and (side := loop.handover.side.state_dict()):
                state["side"] = side
        problem = None
        try:
            if path:
                _write_files(stepper, path, state, weights if writes_model and mesh.local_rank == 0 else None)
        except NotSavedError as error:
            problem = str(error)
        if saves and (ranks := uploaders(stepper, loop, leads)):
            with suppress(NotSavedError), loop.uploading() if loop else nullcontext():
                later = _uploads_for(stepper, loop, saves, subject.total) if loop else None
                upload(stepper, saves, state, ranks, path is not None, later)
    if loop:
        loop.save_by_s = None
    return problem


def load(subject: Subject, folder: Folder, objects: Sequence[Saveable], may_postpone: bool = True) -> bool:
    """Resume from the folder's last complete checkpoint. Return False if there is none."""
    given, loop = folder, subject.loop
    stepper, (path, saves) = subject.stepper, _checked(subject, folder, objects)
    mesh, is_elastic, folder = stepper.worker.mesh, stepper.worker.mesh.is_elastic, path or folder
    stepper.watch.meet("load()")
    with together(stepper, f"load from {folder}"):
        files = _files(path) if path else []
    if is_elastic:  # living workers change the folder, so all processes of this one go by the same list
        files = _of_whole_workers(gather(stepper, files)[0], mesh)
    complete = [file.number for file in files if is_elastic or file.rank is None]
    number = max(gather(stepper, max(complete, default=-1)))

    may_postpone &= all(map(_is_read_by_nobody, objects))
    if saves and loop and may_postpone and not loop.has_begun and is_postponed(stepper, saves, loop, number):
        loop.postponed = Postponed(partial(_load_later, weakref.proxy(subject), given, objects), objects)
        saves = None
    if loop:  # an empty folder has nothing to lose
        loop.notices.resumes_from, loop.notices.saved = given, (given, objects, True) if saves or path else None
    state = download(stepper, saves, newer_than=number) if saves else {}
    if not state:
        if path is None or number < 0:
            return loop is not None and loop.postponed is not None
        with together(stepper, f"load from {folder}"):
            file = _choose(path, [each for each in files if each.number == number], number, subject)
            with suppress(FileNotFoundError) if is_elastic else nullcontext():  # a living worker has just replaced it
                state = read(file.path, may_map=not is_elastic)  # on NFS, that would break a mapped file
        if not all(gather(stepper, bool(state))):
            return load(subject, folder, objects, may_postpone)
    with together(stepper, f"load from {folder}"):
        require(state["format"] <= FORMAT, folder, ..., "comes from a newer distsgd", "upgrade distsgd")
        problem, remedy = f"were {state['kinds']} in {folder}", "pass the same objects to save() and load(), in order"
        require(state["kinds"] == _kinds(objects), "objects", _kinds(objects), problem, remedy)
    problem, remedy = "the ranks see files of different trainings", "give each training its own folder"
    require(len({*gather(stepper, state["label"])}) == 1, "folder", folder, problem, remedy)

    with together(stepper, f"load from {folder}"):
        if "frozen" in state:
            check_frozen(state["frozen"], stepper.flat.model)
            subject.frozen = state["frozen"]
        load_untrained(state["model"], stepper.flat.model)
    subject.optimizer.load_state_dict(state["optimizer"])
    if loop:  # a folder that this training has only read may hold the best model of another
        is_ours = state.get("resumed_at") == str(loop.place.store)
        loop.notices.saved = (given, objects, "frozen" not in state) if is_ours else None
    is_own = state["optimizer"][KEY]["rank"] == mesh.rank  # its file's name proves nothing, because it may be a copy
    with together(stepper, f"load from {folder}"):
        states = detach_from_files(state["objects"])
        if not is_from_here(stepper, state["optimizer"][KEY]):
            states = to_own_mesh(states, stepper.flat.parameters[0])
        for each, saved, paths in zip(objects, states, state.get("on_gpu", [()] * len(objects)), strict=True):
            if isinstance(each, LRScheduler):
                _report_old_length(stepper, each, saved)
            if not isinstance(each, torch.Generator):
                each.load_state_dict(placed(each, saved, stepper.flat.device, paths))
            elif is_own:  # with another rank's random numbers, both would draw the same batches
                each.set_state(saved)
        if loop:
            loop.handover.side.load_state_dict(state.get("side", {}))
        if is_own:
            random_states.restore(detach_from_files(state["random"]), stepper.flat.device)
    return True


def newest_step(folder: Path) -> int:
    """Return the step of an elastic worker's checkpoint on this disk, or -1."""
    return max((file.number for file in _files(folder)), default=-1)


def _report_old_length(stepper: Stepper, scheduler: LRScheduler, saved: State) -> None:
    """Torch restores a schedule's length too. In a longer training, a cosine would then rise again."""
    for key in ("T_max", "total_iters", "total_steps"):
        if key in saved and (own := getattr(scheduler, key, saved[key])) != saved[key]:
            what = f"{type(scheduler).__name__} with {key}={saved[key]}, and not your {own}"
            say(stepper, f"GOES ON WITH THE CHECKPOINT'S {what}. To change a schedule's length, use LambdaLR")


def _load_later(subject: Subject, folder: Folder, objects: Sequence[Saveable]) -> None:
    total = subject.total
    load(subject, folder, objects, may_postpone=False)
    subject.total = total


def _is_read_by_nobody(each: Saveable) -> bool:
    """A script may look at its own objects right after `load()`, as for the epoch or its place in the data."""
    return isinstance(each, LRScheduler | torch.GradScaler | torch.Generator | nn.Module)


def read(path: Path, may_map: bool = True) -> Any:
    """Load what `write` has written. A mapped file takes no memory beside the state that it replaces."""
    if may_map:
        with suppress(RuntimeError):  # some file systems cannot map; any other error comes again below
            return torch.load(path, map_location="cpu", weights_only=True, mmap=True)
    return torch.load(path, map_location="cpu", weights_only=True)


def write(content: Any, path: Path, rank: int) -> None:
    """Write a file completely or not at all, and only if `torch.load(weights_only=True)` can read it."""
    draft = path.with_name(f".rank{rank}.draft")  # the next save overwrites what a killed one has left
    try:
        with draft.open("wb") as file:
            torch.save(content, file)
            file.flush()
            os.fsync(file.fileno())  # the last checkpoint is deleted next
        if unsafe := torch.serialization.get_unsafe_globals_in_checkpoint(draft):
            problem = f"would hold {', '.join(sorted(unsafe))}, which torch.load refuses"
            remedy = "keep only tensors, numbers and strings in a state, or call torch.serialization.add_safe_globals"
            raise ConfigError(path, ..., problem, remedy)
        draft.replace(path)
    finally:
        with suppress(OSError):
            draft.unlink()


def _unchanged(subject: Subject, rest: State) -> dict[str, str]:
    """Return the checksums of the frozen weights. One that has changed during the training is saved whole."""
    found = checksums(rest, frozen_keys(rest, subject.stepper.flat.model))
    before = found if subject.frozen is None else subject.frozen
    changed = {key for key in found if before.get(key) != found[key]}
    if subject.loop and subject.frozen is None:
        changed |= {*map(plain_names(subject.stepper.flat.model), subject.loop.handover.side.changed_frozen())}
    everywhere = set[str]().union(*gather(subject.stepper, changed))  # a worker's shards must agree
    subject.frozen = {key: each for key, each in found.items() if key not in everywhere}
    return subject.frozen


def _skips_epoch(subject: Subject) -> bool:
    """After resuming or rejoining, a script passes through completed epochs. Their checkpoints must stay."""
    step, total, loop = subject.stepper.worker.step, subject.total, subject.loop
    has_jumped = not loop.takes_part if loop else step == subject.loaded_step
    return has_jumped and total is not None and total < step


def _is_for_the_model(stepper: Stepper, loop: ElasticLoop, folder: Path) -> bool:
    """On each disk, the first worker that is present writes the average. A worker that saves alone has none."""
    present = loop.averaged_with()
    earlier = set[int | None]()
    with suppress(OSError):
        earlier = {_worker_of(file, stepper.worker.mesh) for file in _files(folder)}
    own = stepper.worker.rank
    return all(gather(stepper, own in present and not any(rank < own and rank in earlier for rank in present)))


def _uploads_for(stepper: Stepper, loop: ElasticLoop, saves: BucketSaves, total: int | None) -> Uploads | None:
    """Return None if the script has left its loop. It then waits for the upload."""
    is_inside = loop.takes_part and stepper.worker.step != total and not stepper.worker.is_over
    if all(gather(stepper, is_inside or loop.is_stopping)):
        return loop.uploads
    loop.uploads.drop(str(saves))
    loop.uploads.wait()
    return None


def _write_files(stepper: Stepper, folder: Path, state: State, weights: State | None) -> None:
    worker, mesh = stepper.worker, stepper.worker.mesh
    saving = partial(saving_into, stepper, folder, mesh.is_elastic and not worker.is_over)
    with saving():
        folder.mkdir(parents=True, exist_ok=True)
        used = 0 if mesh.is_elastic else max((file.number + 1 for file in _files(folder)), default=0)
    number = max(gather(stepper, max(used, worker.step)))
    with saving():
        write(state, folder / f"{number}.rank{mesh.rank}-of-{mesh.ranks}.pt", mesh.unique_rank)
    with saving():
        (folder / f"{number}.complete").touch()
        older = outdated((file.number for file in _files(folder)), [number])
        for file in sorted(_files(folder), key=lambda file: file.rank is not None):
            is_own = _worker_of(file, mesh) == mesh.worker if mesh.has_one_link else file.rank == mesh.rank
            if file.number in older or (file.number > number and is_own):
                file.path.unlink(missing_ok=True)
        if weights is not None:
            write(weights, folder / MODEL, mesh.unique_rank)
        if weights is not None and mesh.is_elastic:
            write_json(folder / ABOUT_MODEL, {"step": worker.step, "is_final": worker.is_over})


def _checked(subject: Subject, folder: Folder, objects: Sequence[Saveable]) -> tuple[Path | None, BucketSaves | None]:
    """Return where the checkpoint lies: on a disk, in a bucket, or both."""
    require(isinstance(folder, str | os.PathLike) and folder != "", "folder", folder, "must be the path of a folder")
    for each in objects:
        name, has_state = type(each).__name__, hasattr(each, "state_dict") and hasattr(each, "load_state_dict")
        problem = "must have the methods state_dict and load_state_dict, or be a torch.Generator"
        require(has_state or isinstance(each, torch.Generator), "objects", name, problem)
        is_model = isinstance(each, nn.Module) and not {*each.parameters()}.isdisjoint(subject.stepper.flat.parameters)
        is_optimizer = isinstance(each, Optimizer) and each in (subject.optimizer, *subject.stepper.inner.optimizers)
        require(not is_model and not is_optimizer, "objects", name, "is always saved", "leave it out")
    if re.match(rf"\s*(\w+://|({'|'.join(places.BUCKETS)}):/)", os.fspath(folder)):
        return None, BucketSaves(Bucket(os.fspath(folder), "folder"))
    path, store = Path(folder).expanduser(), subject.loop.place.store if subject.loop else None
    return path, BucketSaves.copy_of(path, store) if isinstance(store, Bucket) else None


def _files(folder: Path) -> list[File]:
    matches = [match for path in folder.iterdir() if (match := NAME.fullmatch(path.name))] if folder.exists() else []
    return [File(int(m[1]), int(m[2]) if m[2] else None, int(m[3]) if m[3] else None, folder / m[0]) for m in matches]


def _worker_of(file: File, mesh: Layout) -> int | None:
    """Return the elastic worker that has written a file."""
    if file.rank is None or not file.ranks:
        return None
    return file.rank * mesh.workers // file.ranks if mesh.has_one_link else file.rank // len(mesh.row)


def _of_one_save(files: list[File], mesh: Layout) -> list[File]:
    """Return this worker's files, or a single one for all its processes. Workers of any size may share the folder."""
    states = [file for file in files if file.rank is not None]
    own = [file for file in states if _worker_of(file, mesh) == mesh.worker]
    return [file for file in own if file.ranks == mesh.ranks] or sorted(own or states)[:1]


def _of_whole_workers(files: list[File], mesh: Layout) -> list[File]:
    """With elastic, one worker's state stands for all. It is complete once all its processes have written."""
    size = len(mesh.row)
    workers = {file: (file.number, file.ranks, file.rank // size) for file in files if file.rank is not None}
    written = Counter(workers.values())
    return [file for file, worker in workers.items() if written[worker] == size or file.ranks != mesh.ranks]


def _choose(folder: Path, files: list[File], number: int, subject: Subject) -> File:
    """Return this rank's file. Another one will do with `elastic`, or if the number of ranks has changed."""
    worker = subject.stepper.worker
    rank, ranks = worker.mesh.rank, worker.mesh.ranks
    usable = [
        (file.rank != rank % file.ranks, (file.rank - rank) % len(worker.mesh.row), file.rank, file)  # its own shard
        for file in (_of_one_save(files, worker.mesh) if worker.mesh.has_one_link else files)
        if file.rank is not None and file.ranks and (file.rank == rank or file.ranks != ranks or worker.mesh.is_elastic)
    ]
    problem = f"has no file {number}.rank{rank}-of-*.pt on the machine of rank {rank}"
    remedy = "copy it there. If it is lost or the rank is new, copy the matching file of another worker to that name"
    require(usable, "folder", folder, problem, remedy)
    return min(usable)[-1]


def _kinds(objects: Sequence[Saveable]) -> list[str]:
    return [type(each).__name__ for each in objects]


def _state_of(each: Saveable) -> Any:
    return each.get_state() if isinstance(each, torch.Generator) else plain_numbers(each.state_dict())
