"""Saves and restores one process's part of the training: its optimizers, its model and the method's memory.

The result is the first optimizer's own `state_dict` with one more key, so a plain optimizer can load it too.
`torch.load(weights_only=True)` reads it.
"""

from typing import Any, cast

import torch
import torch.distributed as dist
from torch import Tensor
from torch.utils._pytree import tree_leaves, tree_map_only

from distsgd.core.elastic.newest import ORIGIN
from distsgd.core.handles import Composed
from distsgd.core.mapped_files import detach_from_files
from distsgd.core.real.driver import Request
from distsgd.core.serialization import decode, encode, instances_in
from distsgd.errors import ConfigError, LoopError, require
from distsgd.own_loop.diagnosis.checks import check_agreement, describe, differences, memory_format
from distsgd.own_loop.diagnosis.warning import warn
from distsgd.own_loop.mean_model.averaging import Weights
from distsgd.own_loop.method import AUTO, Method
from distsgd.own_loop.script.fingerprints import same_bits
from distsgd.own_loop.script.flat_model import is_sharded
from distsgd.own_loop.stepper import Boundary, Stepper
from distsgd.own_loop.storage.earlier_rule import continuing, migrated
from distsgd.own_loop.storage.new_settings import described_like
from distsgd.own_loop.storage.placing import placed, with_own_switches
from distsgd.own_loop.storage.sharded_states import to_own_mesh

KEY, FORMAT = "distsgd", 1
MARK = "from_distsgd"  # in the first parameter group, where it outlasts loading by a plain optimizer
EARLIER_RULE = (
    'the state was saved with sparseloco\'s earlier rule, so the training keeps rule="gain" and the settings that it '
    f'had. The default rule learns more; to change to it, delete the key "{KEY}" from the state'
)
Saved = dict[str, Any]


def save(stepper: Stepper, own: Weights | None) -> Saved:
    """Return this process's state. `own` holds its weights while the model shows the average."""
    worker, flat, layout = stepper.worker, stepper.flat, stepper.worker.mesh
    boundary = stepper.boundary("state_dict()")
    receive_together = layout.per_worker > 1 or (layout.has_one_link and len(layout.row) > 1)
    if receive_together and instances_in(boundary.state, Request | Composed):
        if stepper.watch.is_alone:  # it cannot receive the messages in flight without the others
            boundary = Boundary(steps=boundary.steps)
        else:
            stepper.watch.meet("state_dict()", layout.row)
    worker.clock.now()  # counts the waits that a GPU has not reached yet
    counted = worker.breakdown.state()
    with stepper.watch:
        state = encode(boundary.state)
    worker.clock.now()
    worker.breakdown.wait_s = counted["wait_s"]
    x, statistics, hidden = own or Weights(flat.read(), flat.statistics())
    private = {name for name, each in flat.model.named_parameters() if name in flat.private and each.requires_grad}
    first, *others = map(_state_of, stepper.inner.optimizers)
    ours = {
        "format": FORMAT,
        "method": stepper.method.classes,
        "settings": stepper.method.description,
        "model": describe(flat.parameters),
        "memory_format": memory_format(flat.parameters),
        "rank": layout.rank,
        "workers": [*map(list, layout.rows)],
        "shard": _shard(stepper),
        "steps": boundary.steps,
        "state": state,
        "left_out": boundary.left_out,
        "x": boundary.equal_to(x),
        "iterate": None if stepper.iterate is None or flat.shows(stepper.iterate) else stepper.iterate,
        "statistics": statistics,
        "first_order": stepper.reduction.first_order,
        "counted": counted,
        "optimizers": others,
    }
    if worker.faults.is_spoiled:
        ours["is_spoiled"] = True
    if layout.is_elastic:
        ours[ORIGIN] = worker.origin
    if (transport := stepper.reduction.transport) and transport.membership.is_member:
        ours["saved_with"] = transport.membership.view.label
    if stepper.chooser:
        ours[AUTO] = stepper.chooser.state()
    if stepper.shares.is_used:
        ours["shares"] = stepper.shares.state(in_step=not layout.is_elastic)
    if worker.loop:
        ours["steps_taken"] = worker.steps_taken
    if own_parameters := flat.named(private) | dict(hidden):
        ours["own_parameters"] = own_parameters
    if not stepper.method.keeps_workers_equal and first.get("param_groups"):
        first = first | {"param_groups": [first["param_groups"][0] | {MARK: True}, *first["param_groups"][1:]]}
    return first | {KEY: ours}


def _state_of(optimizer: torch.optim.Optimizer) -> Saved:
    try:
        return optimizer.state_dict()
    except RuntimeError as error:
        if not hasattr(optimizer, "consolidate_state_dict"):
            raise
        raise LoopError(
            f"{type(optimizer).__name__} gives its state to one rank only; call optimizer.consolidate_state_dict() on "
            "all ranks, and then save optimizer.state_dict() on rank 0"
        ) from error


def gather(stepper: Stepper, saved: Saved) -> Saved:
    """Add the states of all other processes to that of rank 0."""
    layout = stepper.worker.mesh
    problem = "the state of a sharded model may not fit into one process"
    require(_shard(stepper) is None, "all_ranks", True, problem, "let each rank save its own file")
    states: list[Any] | None = [None] * layout.ranks if layout.rank == 0 else None
    if layout.ranks > 1:
        with stepper.watch:
            dist.gather_object(_copied(saved, "cpu", {}) if layout.rank else None, states, 0, layout.control)
    return saved if states is None else saved | {KEY: saved[KEY] | {"other_ranks": states[1:]}}


def load(stepper: Stepper, saved: Saved, stands_for_all: bool = False) -> None:
    """Resume from a state. All processes must call this. If it `stands_for_all`, it may be another worker's."""
    worker, method, flat, layout = stepper.worker, stepper.method, stepper.flat, stepper.worker.mesh
    if not method.synchronous and stepper.request is not None:
        raise LoopError(f"{method.name} is asynchronous, so it can only load a state before its first step")
    if 0 < layout.rank <= len(others := saved.get(KEY, {}).get("other_ranks", ())):
        saved = others[layout.rank - 1]
    ours = saved.get(KEY)
    kind = f"the state after step {ours['steps']}" if ours and method.synchronous else "a DistributedOptimizer's state"
    check_agreement(layout, state_dict=kind if ours else "a plain optimizer's state")
    states = [{key: value for key, value in saved.items() if key != KEY}, *(ours["optimizers"] if ours else ())]
    if ours:
        ours = dict(_without_private(stepper, ours))
        method = continuing(_method_for(stepper, ours), ours["settings"])
        ours["settings"] = migrated(ours["settings"], method)
        _check(stepper, method, ours)
        if method.named:
            _warn(stepper, EARLIER_RULE)
    problem = f"holds {len(states)} optimizers, but there are {len(stepper.inner.optimizers)}"
    require(len(states) == len(stepper.inner.optimizers), "state_dict", ..., problem)
    if ours and not is_from_here(stepper, ours):
        states = to_own_mesh(states, flat.parameters[0])
    for optimizer, state in zip(stepper.inner.optimizers, states, strict=True):
        fitted = with_own_switches(optimizer, state) if stands_for_all else state
        optimizer.load_state_dict(placed(optimizer, fitted, flat.device))
        optimizer.param_groups[0].pop(MARK, None)
        detach_from_files([*optimizer.state.values()])  # the next checkpoint may overwrite the file
    worker.saved_with = ours.get("saved_with") if ours else None
    if ours:
        if stepper.chooser:
            stepper.chooser.restore(ours[AUTO])
        stepper.continue_training(ours["settings"])
        worker.origin = ours.get(ORIGIN, 0)  # earlier releases, and trainings without `elastic`, have none
        if "shares" in ours:
            stepper.shares.restore(ours["shares"])
    elif not method.keeps_workers_equal and (worker.step or not stepper.chooser):
        _warn(stepper, f"the state comes from a plain optimizer, so {method.name} starts without its own memory")
    if not ours or (method.synchronous and not ours["steps"]):
        if ours:
            Weights(ours["x"], ours["statistics"]).put_into(flat)
        stepper.prepare(Boundary())
        return

    is_own = all(layout.gather(is_from_here(stepper, ours)))
    ours = {key: ours[key] for key in ours.keys() - {"optimizers", "other_ranks"}}
    worker.faults.is_spoiled = stands_for_all and ours.get("is_spoiled", False)
    stepper.release()
    stepper.reduction.forget_order()
    if not method.reuses_memory:  # it may change any of its vectors in place
        ours = _copied(ours, flat.device, {})
        ours["x"] = ours["x"].clone()
    boundary = Boundary(worker.placed(decode(ours["state"])), worker.memory.placed(ours["left_out"]), ours["steps"])
    weights = Weights(ours["x"], ours["statistics"])
    if not is_own and not stands_for_all and not method.keeps_workers_equal:
        goal = "resume exactly" if method.synchronous else "give each worker its own state"
        _warn(
            stepper,
            "some workers continue from another worker's state, so the run differs slightly from an uninterrupted one. "
            f"To {goal}, use save() or state_dict(all_ranks=True), and keep the number of workers",
        )
        # The memory of these methods describes a worker's neighbours, so it would be wrong on another worker.
        boundary = Boundary(None if method.declares("needs_every_message") else boundary.state, None, boundary.steps)
    if method.keeps_workers_equal and stepper.was_loaded and not same_bits(weights.x, flat.read()):
        _warn(stepper, "the state holds other weights than you have loaded; to keep yours, load them after the state")
    if ours["rank"] == layout.rank:
        weights = weights._replace(others=ours.get("own_parameters", {}))
        worker.steps_taken = ours.get("steps_taken", ours["steps"])
    weights.put_into(flat)
    vectors = instances_in(boundary.state, Tensor)  # now, because the method changes its state when it starts
    stepper.prepare(boundary)
    if is_own:
        weights.put_into(flat, method.reuses_memory)  # again: the loop may have edited the model after the last step
        stepper.iterate = _iterate(ours, vectors, flat.device)
    stepper.reduction.replay(ours["first_order"])
    worker.breakdown.load(ours["counted"])


def _iterate(ours: Saved, vectors: list[Tensor], device: torch.device) -> Tensor | None:
    """Return the saved iterate. If that was one of the state's vectors, it is so again, and takes no memory."""
    saved = instances_in(decode(ours["state"]), Tensor)
    for before, now in zip(saved, vectors, strict=True):
        if before is ours["iterate"]:
            return now
    return None if ours["iterate"] is None else cast("Tensor", ours["iterate"].to(device, copy=True))


def is_from_here(stepper: Stepper, ours: Saved) -> bool:
    """Return whether this rank has saved the state, among the same workers."""
    layout = stepper.worker.mesh
    return (ours["rank"], ours["workers"]) == (layout.rank, [*map(list, layout.rows)])


def warn_of_plain_loading(stepper: Stepper) -> None:
    if stepper.inner.groups[0].pop(MARK, False) and not stepper.method.keeps_workers_equal:
        _warn(
            stepper,
            f"the state was loaded into the inner optimizer, so {stepper.method.name} starts without its own memory; "
            "create DistributedOptimizer first, and call its load_state_dict()",
        )


def _without_private(stepper: Stepper, ours: Saved) -> Saved:
    """Take the parameters that DDP ignores out of a state's vectors. States from commit e11851f4 include them."""
    flat, given = stepper.flat, {each for group in stepper.inner.groups for each in group["params"]}
    trained = {name: each for name, each in flat.model.named_parameters() if each in given and each.requires_grad}
    if len(trained) == len(flat.parameters) or ours["model"] != describe([*trained.values()]):
        return ours
    sizes = [each.numel() for each in trained.values()]
    is_kept = torch.tensor([name not in flat.private for name in trained]).repeat_interleave(torch.tensor(sizes))
    private = {
        name: piece.as_strided(each.shape, torch.empty_like(each, device="meta").stride())
        for (name, each), piece in zip(trained.items(), ours["x"].split(sizes), strict=True)
        if name in flat.private
    }
    if any(each.shape != is_kept.shape for each in tree_leaves(ours["state"]) if isinstance(each, Tensor)):
        _warn(stepper, f"DDP ignores some parameters of this state, so {stepper.method.name} starts a new round")
        ours = ours | {"state": None}
    vectors: Saved = tree_map_only(Tensor, lambda x: x[is_kept], {key: ours[key] for key in ("state", "x", "iterate")})
    changed: Saved = {
        "model": describe(flat.parameters),
        "own_parameters": private,
        "left_out": None,
        "first_order": [],
    }
    return ours | vectors | changed


def _method_for(stepper: Stepper, ours: Saved) -> Method:
    """Return the method that would continue from this state."""
    if not stepper.chooser:
        return stepper.method
    problem = f'was saved by {ours["method"]}, but the method is "{AUTO}"'
    require(AUTO in ours, "state_dict", ..., problem, f'name that method, or delete the key "{KEY}" to choose anew')
    return stepper.chooser.method_in(ours[AUTO])


def _check(stepper: Stepper, method: Method, ours: Saved) -> None:
    require(ours["format"] <= FORMAT, "state_dict", ..., "comes from a newer distsgd", "upgrade distsgd")
    model, shard = describe(stepper.flat.parameters), _shard(stepper)
    if ours["method"] != method.classes:
        problem = f"was saved by {ours['method']}, but the method is {method.classes}"
        raise ConfigError("state_dict", ..., problem, f'to change the method, delete its key "{KEY}"')
    require(ours["model"] == model, "state_dict", ..., f"has {ours['model']}, but the model has {model}")
    if (theirs := ours.get("memory_format")) not in (None, own := memory_format(stepper.flat.parameters)):
        problem, remedy = f"has {theirs}, but the model has {own}", "give the model the memory format that it had"
        raise ConfigError("state_dict", ..., problem, remedy)
    problem = f"holds {ours['shard'] or 'a whole model'}, but this process has {shard or 'a whole model'}"
    remedy = "keep the number of shards per worker, and let each rank save and load its own file"
    require(ours["shard"] == shard, "state_dict", ..., problem, remedy)
    if ours["settings"] != (description := described_like(ours["settings"], method)):
        before, now = differences(ours["settings"], description)
        _warn(stepper, f"the state was saved with {before}, and training continues with {now}")


def _shard(stepper: Stepper) -> str | None:
    layout = stepper.worker.mesh
    return shard_name(layout.local_rank, len(layout.row)) if is_sharded(stepper.flat.parameters[0]) else None


def shard_name(rank: int, count: int) -> str:
    return f"shard {rank + 1} of {count}"


def _warn(stepper: Stepper, text: str) -> None:
    if stepper.worker.mesh.rank == 0:
        warn(text)


def _copied(value: Any, device: torch.device | str, copies: dict[int, Tensor]) -> Any:
    """Copy all tensors in nested containers to a device, each only once."""
    if isinstance(value, Tensor):
        if id(value) not in copies:
            copies[id(value)] = value.to(device, copy=True)
        return copies[id(value)]
    if isinstance(value, dict):
        return {key: _copied(each, device, copies) for key, each in value.items()}
    return [_copied(each, device, copies) for each in value] if isinstance(value, list) else value
