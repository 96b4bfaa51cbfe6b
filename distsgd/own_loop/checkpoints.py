"""`optimizer.save` and `optimizer.load`: a folder with the average model and each rank's own state.

model.pt               the `state_dict` of the workers' average. `load` does not need it
200.rank0-of-2.pt      one rank's state. The number is the step, or larger if an earlier save has used it
200.complete           all ranks have written their files. Only then are the files of older saves deleted

Ranks may have different disks, so they tell each other what they see. With `elastic`, each worker saves by itself.
The folder may be in a bucket: see `bucket_saves.py`. Workers that meet in a bucket keep a copy there.
"""

import errno
import itertools
import os
import re
import uuid
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

import torch
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel

from distsgd.core.elastic.packing import State
from distsgd.core.elastic.soundness import size_of
from distsgd.core.mapped_files import detach_from_files
from distsgd.core.meeting import places
from distsgd.core.meeting.bucket import Bucket
from distsgd.core.network.streams import reason
from distsgd.errors import ConfigError, LoopError, require
from distsgd.own_loop import random_states
from distsgd.own_loop.bucket_saves import BucketSaves, Save
from distsgd.own_loop.elastic.handover import Stateful, plain_numbers
from distsgd.own_loop.flat_model import is_sharded, local, reshard
from distsgd.own_loop.layout import Layout
from distsgd.own_loop.saving import KEY
from distsgd.own_loop.watch import log

if TYPE_CHECKING:
    from distsgd.own_loop.optimizer import DistributedOptimizer

FORMAT, MODEL = 1, "model.pt"
NAME = re.compile(r"(\d+)\.(?:complete|rank(\d+)-of-(\d+)\.pt)")
AWAY = errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.ESTALE, errno.ETIMEDOUT  # a wrong path is none of them
AFRESH = "To begin afresh, delete that folder or use another"
DOWNLOADS = 2
T = TypeVar("T")
Folder = str | os.PathLike[str]
Saveable = Stateful | torch.Generator


class _NotSavedError(Exception):
    """All processes of this worker give up a save, and have said so."""


class File(NamedTuple):
    number: int
    rank: int | None  # None: the mark that the save is complete
    ranks: int | None
    path: Path


def save(optimizer: "DistributedOptimizer", folder: Folder, objects: Sequence[Saveable]) -> None:
    """Replace the folder's checkpoint. If this fails or is killed, the last one can still be loaded."""
    stepper, (path, saves) = optimizer._stepper, _checked(optimizer, folder, objects)
    mesh, model = stepper.worker.mesh, stepper.flat.model
    stepper.watch.meet("save()")
    if all(_gather(optimizer, _skips_epoch(optimizer))):
        where = f"the loop is at step {optimizer._total}, which the training has already passed"
        _say(optimizer, f"does not save into {folder}, because {where}")
        return
    if optimizer._membership:
        optimizer._membership.undo_skipped_epoch()
    label = max(_gather(optimizer, uuid.uuid4().hex))
    with optimizer._averaged(only_reads=True):
        if any(_gather(optimizer, stepper.worker.faults.is_spoiled)):  # as by NaN, so its last checkpoint stays
            return
        if mesh.is_elastic and any(_gather(optimizer, size_of(map(local, stepper.flat.parameters)).has_nan)):
            _say(optimizer, f"DOES NOT SAVE step {stepper.worker.step}, because its weights have NaN")
            return
        weights = _renamed(model.state_dict(), _wrappers(model))
        state = {"format": FORMAT, "label": label, "optimizer": plain_numbers(optimizer.state_dict())}
        state["model"] = _untrained(weights, model, stepper.flat.parameters)
        leads = optimizer._membership.leads if optimizer._membership else 0 in mesh.row  # elastic's 0 may be absent
        if leads and path:
            _join_shards(weights, keep=mesh.local_rank == 0)
        with together(optimizer, f"save into {folder}"):
            state |= {"kinds": _kinds(objects), "objects": [*map(_state_of, objects)]}
            state["random"] = random_states.read(stepper.flat.device)
        if path:
            with suppress(_NotSavedError):
                _write_files(optimizer, path, state, weights if leads and mesh.local_rank == 0 else None)
        if saves and (ranks := _uploaders(optimizer, leads)):
            with suppress(_NotSavedError):
                _upload(optimizer, saves, state, ranks, is_copy=path is not None)
    if optimizer._membership:
        optimizer._membership.save_by_s = None


def load(optimizer: "DistributedOptimizer", folder: Folder, objects: Sequence[Saveable]) -> bool:
    """Resume from the folder's last complete checkpoint. Return False if there is none."""
    stepper, (path, saves) = optimizer._stepper, _checked(optimizer, folder, objects)
    mesh, is_elastic, folder = stepper.worker.mesh, stepper.worker.mesh.is_elastic, path or folder
    stepper.watch.meet("load()")
    with together(optimizer, f"load from {folder}"):
        files = _files(path) if path else []
    if is_elastic:  # living workers change the folder, so all processes of this one go by the same list
        files = _of_whole_workers(_gather(optimizer, files)[0], mesh)
    complete = [file.number for file in files if is_elastic or file.rank is None]
    number = max(_gather(optimizer, max(complete, default=-1)))

    state, is_own = _download(optimizer, saves, newer_than=number) if saves else ({}, False)
    if not state:
        if path is None or number < 0:
            return False
        with together(optimizer, f"load from {folder}"):
            file = _choose(path, [each for each in files if each.number == number], number, optimizer)
            with suppress(FileNotFoundError) if is_elastic else nullcontext():  # a living worker has just replaced it
                state = read(file.path, may_map=not is_elastic)  # on NFS, that would break a mapped file
                is_own = state["optimizer"][KEY]["rank"] == mesh.rank  # the file may be a copy of another rank's
        if not all(_gather(optimizer, bool(state))):
            return load(optimizer, folder, objects)
    with together(optimizer, f"load from {folder}"):
        require(state["format"] <= FORMAT, folder, ..., "comes from a newer distsgd", "upgrade distsgd")
        problem, remedy = f"were {state['kinds']} in {folder}", "pass the same objects to save() and load(), in order"
        require(state["kinds"] == _kinds(objects), "objects", _kinds(objects), problem, remedy)
    problem, remedy = "the ranks see files of different trainings", "give each training its own folder"
    require(len({*_gather(optimizer, state["label"])}) == 1, "folder", folder, problem, remedy)

    with together(optimizer, f"load from {folder}"):
        _load_untrained(state["model"], stepper.flat.model)
    optimizer.load_state_dict(state["optimizer"])
    with together(optimizer, f"load from {folder}"):
        for each, saved in zip(objects, detach_from_files(state["objects"]), strict=True):
            if not isinstance(each, torch.Generator):
                each.load_state_dict(saved)
            elif is_own:  # with another rank's random numbers, both would draw the same batches
                each.set_state(saved)
        if is_own:
            random_states.restore(detach_from_files(state["random"]), stepper.flat.device)
    return True


@contextmanager
def together(optimizer: "DistributedOptimizer", task: str) -> Iterator[None]:
    """Run a block that does not communicate, and wait for all ranks. If it fails on one, all raise an error."""
    try:
        yield
    except Exception as error:
        text = f"rank {optimizer._stepper.worker.mesh.rank} could not {task}: {type(error).__name__}: {error}"
        _gather(optimizer, text)
        if isinstance(error, ConfigError):
            raise
        raise LoopError(text) from error
    if texts := [*filter(None, _gather(optimizer, None))]:
        raise LoopError(texts[0])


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


@contextmanager
def _saving(optimizer: "DistributedOptimizer", place: Path | BucketSaves, may_fail: bool) -> Iterator[None]:
    """Like `together`. If it `may_fail`, a place that is full or away gives a warning and `_NotSavedError`."""
    problem = None
    with together(optimizer, f"save into {place}"):
        try:
            yield
        except (OSError, RuntimeError) as error:
            cause = error if isinstance(error, OSError) else error.__context__  # torch.save hides it
            if not may_fail or not isinstance(cause, OSError) or (isinstance(place, Path) and cause.errno not in AWAY):
                raise
            problem = reason(cause)
    if may_fail and (problems := [*filter(None, _gather(optimizer, problem))]):
        _say(
            optimizer, f"COULD NOT SAVE step {optimizer._stepper.worker.step} into {place} ({problems[0]}), but goes on"
        )
        raise _NotSavedError


def _skips_epoch(optimizer: "DistributedOptimizer") -> bool:
    """After resuming or rejoining, a script passes through completed epochs. Their checkpoints must stay."""
    step, total, loop = optimizer._stepper.worker.step, optimizer._total, optimizer._membership
    has_jumped = not loop.takes_part if loop else step == optimizer._loaded_step
    return has_jumped and total is not None and total < step


def _write_files(optimizer: "DistributedOptimizer", folder: Path, state: State, weights: State | None) -> None:
    worker, mesh = optimizer._stepper.worker, optimizer._stepper.worker.mesh
    saving = partial(_saving, optimizer, folder, mesh.is_elastic and not worker.is_over)
    with saving():
        folder.mkdir(parents=True, exist_ok=True)
        used = 0 if mesh.is_elastic else max((file.number + 1 for file in _files(folder)), default=0)
    number = max(_gather(optimizer, max(used, worker.step)))
    with saving():
        write(state, folder / f"{number}.rank{mesh.rank}-of-{mesh.ranks}.pt", mesh.rank)
    with saving():
        (folder / f"{number}.complete").touch()
        for file in _files(folder):
            if file.number < number or (file.number > number and file.rank == mesh.rank):
                file.path.unlink(missing_ok=True)
        if weights is not None:
            write(weights, folder / MODEL, mesh.rank)


def _uploaders(optimizer: "DistributedOptimizer", leads: bool) -> Sequence[int]:
    """Return the ranks whose states go into a bucket, or none if that is up to another worker."""
    worker, loop = optimizer._stepper.worker, optimizer._membership
    if loop is None:
        return [*range(worker.mesh.ranks)]
    if loop.transport is None:
        leads = loop.has_led if worker.is_over else worker.rank == 0
    return worker.mesh.rows[worker.rank][: None if loop.local.is_sharded else 1] if leads else ()


def _upload(
    optimizer: "DistributedOptimizer", saves: BucketSaves, state: State, ranks: Sequence[int], is_copy: bool
) -> None:
    worker, mesh = optimizer._stepper.worker, optimizer._stepper.worker.mesh
    may_fail = is_copy or (mesh.is_elastic and not worker.is_over)

    def attempt(action: Callable[[], T]) -> T:
        with _saving(optimizer, saves, may_fail):
            return action() if may_fail else _patiently(optimizer, saves, action)

    last = max(_gather(optimizer, attempt(saves.newest)))
    if mesh.is_elastic and last.number > worker.step:
        _say(optimizer, f"DOES NOT SAVE step {worker.step} into {saves}, which has step {last.number}. {AFRESH}")
        return
    new = Save(max(last.number, *_gather(optimizer, worker.step)), last.turn + 1, state["label"])
    attempt(lambda: saves.write(new, mesh.rank, state) if mesh.rank in ranks else None)
    attempt(lambda: saves.complete(new, ranks) if mesh.rank == ranks[0] else None)


def _download(optimizer: "DistributedOptimizer", saves: BucketSaves, newer_than: int) -> tuple[State, bool]:
    """Return this rank's state, and whether it is its own. It is empty if the bucket has no newer one."""
    mesh, tried = optimizer._stepper.worker.mesh, None

    def attempt(action: Callable[[], T]) -> T:
        with together(optimizer, f"load from {saves}"):
            return _patiently(optimizer, saves, action)

    for _ in range(DOWNLOADS) if mesh.is_elastic else itertools.count():
        last = max(_gather(optimizer, attempt(saves.newest)))
        if last.number <= newer_than:
            if newer_than < 0 and (others := attempt(saves.other_copies)):
                _say(optimizer, f"finds no checkpoint in {saves}. To resume from {others[-1]}, pass that to load()")
            return {}, False
        require(last != tried, "folder", str(saves), f"a part of the checkpoint {last} is missing", "delete the rest")
        if mesh.is_elastic:
            _say(optimizer, f"loads step {last.number} from {saves}. {AFRESH}")
        state, is_own = attempt(partial(saves.read, tried := last, mesh.rank, may_map=not mesh.is_elastic))
        if all(_gather(optimizer, bool(state))):
            return state, is_own
        del state
    _say(optimizer, f"stops loading from {saves}, because living workers keep saving there. It will get their state")
    return {}, False


def _patiently(optimizer: "DistributedOptimizer", saves: BucketSaves, action: Callable[[], T]) -> T:
    timeout_s = optimizer._stepper.worker.mesh.timeout.total_seconds() / 2  # the other ranks wait meanwhile
    return places.unless_refused(saves.bucket, "folder", action, timeout_s)


def _say(optimizer: "DistributedOptimizer", text: str) -> None:
    if optimizer._stepper.worker.mesh.local_rank == 0:
        log.warning("distsgd: worker %d %s", optimizer.rank, text)


def _gather(optimizer: "DistributedOptimizer", value: Any) -> list[Any]:
    with optimizer._stepper.watch:
        return optimizer._stepper.worker.mesh.gather(value)


def _checked(
    optimizer: "DistributedOptimizer", folder: Folder, objects: Sequence[Saveable]
) -> tuple[Path | None, BucketSaves | None]:
    """Return where the checkpoint lies: on a disk, in a bucket, or both."""
    require(isinstance(folder, str | os.PathLike) and folder != "", "folder", folder, "must be the path of a folder")
    for each in objects:
        name, has_state = type(each).__name__, hasattr(each, "state_dict") and hasattr(each, "load_state_dict")
        problem = "must have the methods state_dict and load_state_dict, or be a torch.Generator"
        require(has_state or isinstance(each, torch.Generator), "objects", name, problem)
        is_model = isinstance(each, nn.Module) and not {*each.parameters()}.isdisjoint(
            optimizer._stepper.flat.parameters
        )
        is_optimizer = any(each is other for other in (optimizer, *optimizer.optimizers))
        require(not is_model and not is_optimizer, "objects", name, "is always saved", "leave it out")
    if re.match(rf"\s*(\w+://|({'|'.join(places.BUCKETS)}):/)", os.fspath(folder)):
        return None, BucketSaves(Bucket(os.fspath(folder), "folder"))
    path, store = Path(folder).expanduser(), optimizer._membership.place.store if optimizer._membership else None
    return path, BucketSaves.copy_of(path, store) if isinstance(store, Bucket) else None


def _files(folder: Path) -> list[File]:
    matches = [match for path in folder.iterdir() if (match := NAME.fullmatch(path.name))] if folder.exists() else []
    return [File(int(m[1]), int(m[2]) if m[2] else None, int(m[3]) if m[3] else None, folder / m[0]) for m in matches]


def _of_whole_workers(files: list[File], mesh: Layout) -> list[File]:
    """With elastic, one worker's state stands for all. It is complete once all its processes have written."""
    size = len(mesh.row)
    workers = {file: (file.number, file.ranks, file.rank // size) for file in files if file.rank is not None}
    written = Counter(workers.values())
    return [file for file, worker in workers.items() if written[worker] == size or file.ranks != mesh.ranks]


def _choose(folder: Path, files: list[File], number: int, optimizer: "DistributedOptimizer") -> File:
    """Return this rank's file. Another one will do with `elastic`, or if the number of ranks has changed."""
    worker = optimizer._stepper.worker
    rank, ranks = worker.mesh.rank, worker.mesh.ranks
    usable = [
        (file.rank != rank % file.ranks, (file.rank - rank) % len(worker.mesh.row), file.rank, file)  # its own shard
        for file in files
        if file.rank is not None and file.ranks and (file.rank == rank or file.ranks != ranks or worker.mesh.is_elastic)
    ]
    problem = f"has no file {number}.rank{rank}-of-*.pt on the machine of rank {rank}"
    remedy = "copy it there. If it is lost, copy the corresponding file of another worker to that name"
    require(usable, "folder", folder, problem, remedy)
    return min(usable)[-1]


def _kinds(objects: Sequence[Saveable]) -> list[str]:
    return [type(each).__name__ for each in objects]


def _state_of(each: Saveable) -> Any:
    return each.get_state() if isinstance(each, torch.Generator) else plain_numbers(each.state_dict())


def _wrappers(model: nn.Module) -> list[tuple[str, str]]:
    """Return the prefix of the keys with and without each wrapper of DDP or torch.compile, inner ones first."""
    prefixes = []
    for name, module in model.named_modules(remove_duplicate=False):
        child = "module" if isinstance(module, DistributedDataParallel) else "_orig_mod"
        if child in module._modules:
            prefixes.append((f"{name}.{child}.".lstrip("."), f"{name}.".lstrip(".")))
    return prefixes[::-1]


def _renamed(state: dict[str, Any], prefixes: Sequence[tuple[str, str]]) -> dict[str, Any]:
    def rename(key: str) -> str:
        for old, new in prefixes:
            key = new + key.removeprefix(old) if key.startswith(old) else key
        return key

    result = OrderedDict((rename(key), value) for key, value in state.items())
    versions = getattr(state, "_metadata", {})  # load_state_dict reads each module's version here
    vars(result)["_metadata"] = {rename(f"{name}.".lstrip("."))[:-1]: each for name, each in versions.items()}
    return result


def _parameters(model: nn.Module) -> dict[str, Tensor]:
    reshard(model)
    return _renamed(dict(model.named_parameters(remove_duplicate=False)), _wrappers(model))


def _untrained(weights: dict[str, Any], model: nn.Module, trained: Sequence[Tensor]) -> dict[str, Any]:
    """Return the rest of the model, such as frozen weights. The optimizer's state holds those that it trains."""
    parameters, known = _parameters(model), {*trained}
    rest = _renamed(weights, ())
    for key, value in weights.items():
        if parameters.get(key) in known:
            del rest[key]
        elif is_sharded(value):
            rest[key] = local(value)
    return rest


def _load_untrained(rest: dict[str, Any], model: nn.Module) -> None:
    for key, parameter in _parameters(model).items():
        if is_sharded(parameter) and key in rest:
            local(parameter).copy_(rest.pop(key))
    wrapped = _renamed(rest, [(new, old) for old, new in reversed(_wrappers(model))])
    unknown = model.load_state_dict(wrapped, strict=False).unexpected_keys
    require(not unknown, "model", ..., f"lacks the checkpoint's {', '.join(unknown)}", "build the same model")


def _join_shards(weights: dict[str, Any], keep: bool) -> None:
    """Replace FSDP2's shards with whole tensors in host memory. A GPU holds only one of them at a time."""
    for key, value in weights.items():
        if is_sharded(value):
            whole = value.full_tensor()
            weights[key] = whole.cpu() if keep else None
