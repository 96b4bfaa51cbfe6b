"""`optimizer.save` and `optimizer.load`: a folder with the average model and each rank's own state.

model.pt               the `state_dict` of the workers' average. `load` does not need it
200.rank0-of-2.pt      one rank's state. The number is the step, or larger if an earlier save has used it
200.complete           all ranks have written their files. Only then are the files of older saves deleted

Ranks may have different disks, so they tell each other what they see. With `elastic`, each worker saves by itself.
"""

import os
import re
import uuid
from collections import Counter, OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel

from distsgd.core.mapped_files import detach_from_files
from distsgd.errors import ConfigError, LoopError, require
from distsgd.own_loop import random_states
from distsgd.own_loop.elastic.handover import Stateful, plain_numbers
from distsgd.own_loop.flat_model import is_sharded, local, reshard
from distsgd.own_loop.layout import Layout

if TYPE_CHECKING:
    from distsgd.own_loop.optimizer import DistributedOptimizer

FORMAT, MODEL = 1, "model.pt"
NAME = re.compile(r"(\d+)\.(?:complete|rank(\d+)-of-(\d+)\.pt)")
Folder = str | os.PathLike[str]
Saveable = Stateful | torch.Generator


class File(NamedTuple):
    number: int
    rank: int | None  # None: the mark that the save is complete
    ranks: int | None
    path: Path


def save(optimizer: "DistributedOptimizer", folder: Folder, objects: Sequence[Saveable]) -> None:
    """Replace the folder's checkpoint. If this fails or is killed, the last one can still be loaded."""
    stepper, folder = optimizer._stepper, _checked(optimizer, folder, objects)
    worker, mesh, model = stepper.worker, stepper.worker.mesh, stepper.flat.model
    stepper.watch.meet("save()")
    with together(optimizer, f"save into {folder}"):
        folder.mkdir(parents=True, exist_ok=True)
        used = 0 if worker.mesh.is_elastic else max((file.number + 1 for file in _files(folder)), default=0)
    offers = _gather(optimizer, (max(used, worker.step), uuid.uuid4().hex))
    number, label = max(offers)

    with optimizer._averaged(only_reads=True):
        weights = _renamed(model.state_dict(), _wrappers(model))
        state = {"format": FORMAT, "label": label, "optimizer": plain_numbers(optimizer.state_dict())}
        state["model"] = _untrained(weights, model, stepper.flat.parameters)
        leads = optimizer._membership.leads if optimizer._membership else 0 in mesh.row  # elastic's 0 may be absent
        if leads:
            _join_shards(weights, keep=mesh.local_rank == 0)
        with together(optimizer, f"save into {folder}"):
            state |= {"kinds": _kinds(objects), "objects": [*map(_state_of, objects)]}
            state["random"] = random_states.read(stepper.flat.device)
            write(state, folder / f"{number}.rank{mesh.rank}-of-{mesh.ranks}.pt", mesh.rank)
        with together(optimizer, f"save into {folder}"):
            (folder / f"{number}.complete").touch()
            for file in _files(folder):
                if file.number < number or (file.number > number and file.rank == mesh.rank):
                    file.path.unlink(missing_ok=True)
            if leads and mesh.local_rank == 0:
                write(weights, folder / MODEL, mesh.rank)


def load(optimizer: "DistributedOptimizer", folder: Folder, objects: Sequence[Saveable]) -> bool:
    """Resume from the folder's last complete checkpoint. Return False if there is none."""
    stepper, folder = optimizer._stepper, _checked(optimizer, folder, objects)
    mesh, is_elastic = stepper.worker.mesh, stepper.worker.mesh.is_elastic
    stepper.watch.meet("load()")
    with together(optimizer, f"load from {folder}"):
        files = _files(folder)
    if is_elastic:  # living workers change the folder, so all processes of this one go by the same list
        files = _of_whole_workers(_gather(optimizer, files)[0], mesh)
    complete = [file.number for file in files if is_elastic or file.rank is None]
    if (number := max(_gather(optimizer, max(complete, default=-1)))) < 0:
        return False

    with together(optimizer, f"load from {folder}"):
        file = _choose(folder, [each for each in files if each.number == number], number, optimizer)
        state: dict[str, Any] = {}
        with suppress(FileNotFoundError) if is_elastic else nullcontext():  # a living worker has just replaced it
            state = read(file.path, may_map=not is_elastic)  # on NFS, that would break a mapped file
    if not all(_gather(optimizer, bool(state))):
        return load(optimizer, folder, objects)
    with together(optimizer, f"load from {folder}"):
        require(state["format"] <= FORMAT, file.path, ..., "comes from a newer distsgd", "upgrade distsgd")
        problem, remedy = f"were {state['kinds']} in {folder}", "pass the same objects to save() and load(), in order"
        require(state["kinds"] == _kinds(objects), "objects", _kinds(objects), problem, remedy)
    problem, remedy = "the ranks see files of different trainings", "give each training its own folder"
    require(len({*_gather(optimizer, state["label"])}) == 1, "folder", folder, problem, remedy)

    with together(optimizer, f"load from {folder}"):
        _load_untrained(state["model"], stepper.flat.model)
    optimizer.load_state_dict(state["optimizer"])
    with together(optimizer, f"load from {folder}"):
        is_own = file.rank == mesh.rank  # with another rank's random numbers, both would draw the same batches
        for each, saved in zip(objects, detach_from_files(state["objects"]), strict=True):
            if not isinstance(each, torch.Generator):
                each.load_state_dict(saved)
            elif is_own:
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


def _gather(optimizer: "DistributedOptimizer", value: Any) -> list[Any]:
    with optimizer._stepper.watch:
        return optimizer._stepper.worker.mesh.gather(value)


def _checked(optimizer: "DistributedOptimizer", folder: Folder, objects: Sequence[Saveable]) -> Path:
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
    return Path(folder).expanduser()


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
    require(usable, "folder", folder, problem, "copy the files of all machines into it")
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
