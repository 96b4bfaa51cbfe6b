"""One file per rank next to a framework's checkpoint, which holds only the state of rank 0.

A rank without such a file takes the framework's. That file may come from a plain optimizer, from fewer workers, or
from `state_dict(all_ranks=True)`. Map it into memory with `mmap`, so that a rank reads only the part that it needs.
"""

from contextlib import AbstractContextManager
from copy import deepcopy
from pathlib import Path
from typing import Any

from distsgd.errors import ConfigError
from distsgd.integrations.patching import patched
from distsgd.own_loop.elastic.handover import plain_numbers
from distsgd.own_loop.storage import checkpoints
from distsgd.own_loop.storage.saving import KEY, shard_name
from distsgd.participant.optimizer import DistributedOptimizer, participant_of

NAME = "distsgd_rank{}.pt"
PATTERN = NAME.format("*")
PARTIAL_RESUME = (
    "resumes from {}, which lacks the method's state and the place in the data, or has them for another number of "
    "processes. Unless this training has run before under the same name, both start afresh, and distsgd counts "
    "the steps from 0"
)
State = dict[str, Any]


def save(optimizer: DistributedOptimizer, folder: Path, state: State) -> None:
    """Write this rank's file, and wait until all ranks have written theirs."""
    processes = participant_of(optimizer).processes
    with processes.together(f"save into {folder}"):
        folder.mkdir(parents=True, exist_ok=True)
        checkpoints.write(plain_numbers(state), folder / NAME.format(processes.rank), processes.unique_rank)


def save_alone(optimizer: DistributedOptimizer, folder: Path, state: State) -> None:
    """Write the first rank's file, which then stands for all. Those of an earlier save must go."""
    processes = participant_of(optimizer).processes
    if processes.rank == 0:
        for rank in range(1, processes.count):
            (folder / NAME.format(rank)).unlink(missing_ok=True)
        checkpoints.write(plain_numbers(state), folder / NAME.format(0), processes.unique_rank)


def load(optimizer: DistributedOptimizer, folder: Path) -> State:
    """Return this rank's state, or {} if it has no file. All ranks must call this."""
    processes = participant_of(optimizer).processes
    with processes.together(f"load from {folder}"):
        return read(folder, processes.rank)


def resume_shards(optimizer: DistributedOptimizer, folder: Path, label: object) -> State:
    """Add the method's state to what FSDP2 has loaded, and return this rank's file. All ranks must call this.

    Return {} and say so, unless each rank has a file with this `label` and its own shard.
    """
    participant = participant_of(optimizer)
    processes = participant.processes
    own = load(optimizer, folder)
    shard = own["optimizers"][0].get(KEY, {}).get("shard") if own else None
    fits = shard == shard_name(processes.rank, processes.count) and own.get("label") == label
    if not all(processes.gather(fits)):
        participant.say(PARTIAL_RESUME.format(folder))
        return {}
    try:
        optimizer.load_state_dict(*own["optimizers"])
    except ConfigError:
        participant.say(f"can resume without the method's state if you delete {folder / PATTERN}")
        raise
    return own


def without_the_method(outer: Any, is_sharded: bool) -> AbstractContextManager[None]:
    """Show the inner optimizer in Accelerate's wrapper. FSDP2's own files have no room for the method's state."""
    ours = getattr(outer, "optimizer", None)
    is_hidden = is_sharded and isinstance(ours, DistributedOptimizer)
    return patched(outer, {"optimizer": outer.optimizer.optimizers[0]} if is_hidden else {})


def read(folder: Path, rank: int) -> State:
    file = folder / NAME.format(rank)
    return checkpoints.read(file) if file.exists() else {}


def own_part(state: State, rank: int) -> State:
    """Copy a rank's part of an optimizer's state. A mapped tensor would break when its file is overwritten."""
    if KEY in state:
        ours = dict(state[KEY])
        states = [state | {KEY: ours}, *ours.pop("other_ranks", ())]
        state = states[rank if rank < len(states) else 0]
    return deepcopy(state)
