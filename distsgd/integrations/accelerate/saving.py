"""Makes an accelerator save the workers' average, and resume each rank from its own file."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from accelerate import Accelerator

from distsgd.integrations import one_world, rank_files
from distsgd.integrations.muting.stages import MUTING
from distsgd.integrations.parts import all_averaged, parameters_of
from distsgd.integrations.script_loop.earlier_files import numbers_in
from distsgd.integrations.script_loop.loop import ScriptLoop
from distsgd.own_loop.ranks.watch import log
from distsgd.own_loop.script.fingerprints import fingerprint
from distsgd.own_loop.storage.saving import KEY
from distsgd.participant.optimizer import DistributedOptimizer
from distsgd.participant.plan import Phase

ONLY_OWN = "saves its own weights instead of the mean, because only some of its processes call {} inside an epoch"


def replace_saving(accelerator: Accelerator) -> None:
    for call in (save_model, save_state, load_state):
        setattr(accelerator, call.__name__, partial(call, accelerator))


def save_model(accelerator: Accelerator, *args: Any, **kwargs: Any) -> Any:
    if (loop := _loop_of(accelerator)) and _is_behind(loop, args[1] if args[1:] else kwargs["save_directory"]):
        return None
    with _averaged(accelerator, "save_model()"):
        return type(accelerator).save_model(accelerator, *args, **kwargs)


def save_state(accelerator: Accelerator, *args: Any, **kwargs: Any) -> Any:
    loop = _loop_of(accelerator)
    project = accelerator.project_configuration
    optimizers = _optimizers(accelerator)  # under FSDP2, they are hidden while Accelerate saves

    def save_own(are_together: bool, _models: object, _weights: object, folder: str) -> None:
        if optimizers:
            project.save_on_each_node |= loop is None and not one_world.is_shared(Path(folder))
            scaler = accelerator.scaler
            own = {"optimizers": [each.state_dict() for each in optimizers], "scaler": scaler and scaler.state_dict()}
            if _is_sharded(accelerator):
                own["label"] = _label_of(optimizers[-1])
            save = rank_files.save if are_together else rank_files.save_alone
            save(optimizers[-1], Path(folder), own | ({"batches": loop.position.batches} if loop else {}))

    if loop and loop.jumped_to is not None:
        folder = args[0] if args else kwargs.get("output_dir")
        if _is_behind(loop, folder) or _would_overwrite(loop, folder):
            project.iteration += 1  # which numbers the folders
            return folder and Path(folder)
        if project.automatic_checkpoint_naming:
            used = [max(numbers_in(each)) for each in Path(project.project_dir).glob("checkpoints/checkpoint_[0-9]*")]
            project.iteration = loop.participant.processes.of_first(max(project.iteration, max(used, default=-1) + 1))
    with _averaged(accelerator, "save_state()") as are_together, ExitStack() as stack:
        for each in accelerator._optimizers:
            stack.enter_context(rank_files.without_the_method(each, is_sharded=_is_sharded(accelerator)))
        stack.enter_context(accelerator.register_save_state_pre_hook(partial(save_own, are_together)))
        return type(accelerator).save_state(accelerator, *args, **kwargs)


def load_state(accelerator: Accelerator, input_dir: Any = None, load_kwargs: Any = None, **kwargs: Any) -> None:
    """Accelerate would put the whole optimizer.bin onto every GPU. Here it only maps that file into memory."""
    elastic = getattr(accelerator, "distsgd", None)
    has_begun = (loop := _loop_of(accelerator)) is not None and loop.participant.phase is not Phase.WAITING
    if elastic and (has_begun or not accelerator._optimizers):  # as to test the best model
        _load_without_method(accelerator, input_dir, load_kwargs, kwargs)
        return
    loop = elastic.start() if elastic else None
    optimizers = _optimizers(accelerator)
    if loop and _is_sharded(accelerator):
        used = _load_without_method(accelerator, input_dir, load_kwargs, kwargs)
        loop.resume(rank_files.resume_shards(optimizers[-1], used, _label_of(optimizers[-1])).get("batches"))
        return
    own = rank_files.State()

    def load_own(_models: object, folder: str) -> None:
        own.update(rank_files.load(optimizers[-1], Path(folder)) if optimizers else {})
        if loop and not own:  # the first process may have saved alone
            own.update(rank_files.read(Path(folder), 0))

    def choose(optimizer: Any, shared: rank_files.State) -> Any:
        if optimizer in optimizers and KEY not in shared:  # a run without distsgd may have overwritten the folder
            own.clear()
        if own and optimizer in optimizers:
            return own["optimizers"][optimizers.index(optimizer)]
        return rank_files.own_part(shared, accelerator.process_index)

    with ExitStack() as hooks:
        hooks.enter_context(accelerator.register_load_state_pre_hook(load_own))
        for each in accelerator._optimizers:
            hooks.enter_context(each.optimizer.register_load_state_dict_pre_hook(choose, prepend=True))
        mapped = {"mmap": True} | (load_kwargs or {})
        type(accelerator).load_state(accelerator, input_dir, load_kwargs=mapped, **kwargs | {"map_location": "cpu"})
    if own.get("scaler") and accelerator.scaler:  # each worker has its own overflows
        accelerator.scaler.load_state_dict(own["scaler"])
    if loop:
        loop.resume(own.get("batches"))


def _load_without_method(accelerator: Accelerator, folder: Any, load_kwargs: Any, kwargs: dict[str, Any]) -> Path:
    """Change only the weights and the inner optimizer. Return the folder that was used."""
    used: list[str] = []
    with ExitStack() as stack:
        stack.enter_context(accelerator.register_load_state_pre_hook(lambda _, path: used.append(path)))
        for each in accelerator._optimizers:
            stack.enter_context(rank_files.without_the_method(each, is_sharded=True))
        type(accelerator).load_state(accelerator, folder, load_kwargs=load_kwargs, **kwargs)
    return Path(used[0])


def _label_of(optimizer: DistributedOptimizer) -> list[int]:
    """Return checksums of the weights. They tie a rank's file to FSDP2's files, which a later run may overwrite."""
    return [fingerprint(each.detach()) for each in parameters_of(optimizer)]


@contextmanager
def _averaged(accelerator: Accelerator, call: str) -> Iterator[bool]:
    """Yield whether all processes take part. Under `distsgd join`, a script may save from its main process alone."""
    if (loop := _loop_of(accelerator)) is None:
        with all_averaged(_optimizers(accelerator), call=call):
            yield True
    elif loop.participant.processes.do_all_call(call):
        with loop.averaged():
            yield True
    else:
        if loop.participant.takes_local_steps and not loop.participant.shows_average:
            loop.participant.say(ONLY_OWN.format(call))
        loop.participant.expect_state_dict()
        with loop.participant.processes.alone():
            yield False


def _is_behind(loop: ScriptLoop, folder: Any) -> bool:
    if MUTING.is_muted:
        return False
    if loop.is_behind:
        log.warning("distsgd: saves nothing for an epoch that the training has already left")
        if loop.participant.processes.rank == 0:
            loop.files.lend_folder(Path(folder or ""))
    return loop.is_behind


def _would_overwrite(loop: ScriptLoop, folder: Any) -> bool:
    """A script that has missed steps counts again through the names of its earlier checkpoints."""
    if MUTING.is_muted or not (saved := rank_files.read(Path(folder), 0) if folder else {}):
        return False
    state = saved["optimizers"][-1][KEY]
    is_named_by_it = not numbers_in(Path(Path(folder).name)).isdisjoint({state["steps"], saved.get("batches")})
    is_earlier = state["steps"] < loop.participant.completed_steps and (is_named_by_it or loop.must_keep(Path(folder)))
    if is_earlier:
        loop.participant.say(f"keeps step {state['steps']} in {folder}, because its script's count lags behind")
    return is_earlier


def _loop_of(accelerator: Accelerator) -> ScriptLoop | None:
    return getattr(getattr(accelerator, "distsgd", None), "loop", None)


def _is_sharded(accelerator: Accelerator) -> bool:
    return bool(accelerator.state.distributed_type.name == "FSDP")


def _optimizers(accelerator: Accelerator) -> list[DistributedOptimizer]:
    return [each.optimizer for each in accelerator._optimizers if isinstance(each.optimizer, DistributedOptimizer)]
