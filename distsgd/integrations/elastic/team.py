"""Who trains together under a framework: the arguments of `DistributedOptimizer`, and how the data is shared out."""

import os
import statistics
import weakref
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import torch.distributed as dist
from torch import nn
from torch.optim import Optimizer

from distsgd.algorithms.worker import Algorithm
from distsgd.core.elastic.timing import TIMEOUT_S
from distsgd.core.environment import env
from distsgd.core.joined import SPLIT, Joined, joined
from distsgd.core.meeting.client import Client
from distsgd.core.meeting.folder import Folder
from distsgd.core.meeting.places import store_at
from distsgd.core.meeting.store import Store, as_json, get_json, patiently
from distsgd.core.script_process import training_number
from distsgd.errors import require
from distsgd.integrations import own_order
from distsgd.integrations.muting.stages import MUTING
from distsgd.integrations.parts import with_length, with_outside
from distsgd.own_loop.ranks.watch import log
from distsgd.participant.optimizer import DistributedOptimizer, participant_of
from distsgd.participant.plan import Phase

ONLY_ONE = "with elastic, only one can train", "join them into one, or write your own loop"
ONE_MACHINE = "start the script by itself on each machine, as with torchrun --standalone"


class Team:
    """The machines of a training, before it begins. `settings` are those of `DistributedOptimizer`, and `own_data`."""

    def __init__(self, method: str | Algorithm, settings: Mapping[str, Any]) -> None:
        self.method, self.settings, self.joined = method, dict(settings), joined()
        own_order.switch_off()
        own_data = self.settings.pop("own_data", False)
        require(isinstance(own_data, bool), "own_data", own_data, "must be True or False")
        self.has_own_data = own_data or bool(self.joined and self.joined.own_data)
        self._all = self.settings | (self.joined.settings if self.joined else {})
        problem = "needs a loop that can skip steps, which a framework does not have"
        require(not self._all.get("by_speed"), "by_speed", True, problem, "leave it out, or write your own loop")
        worker = self.settings.pop("worker", "node")
        require(worker == "node", "worker", worker, "with elastic, each machine is one worker", "leave it out")
        spans = int(os.environ.get("GROUP_WORLD_SIZE", 1))  # torchrun's number of machines
        require(
            spans == 1, "elastic", ..., f"the process group spans {spans} machines, and cannot lose one", ONE_MACHINE
        )
        self.splits = self.joined is not None and self.joined.batch == SPLIT
        require(not (self.splits and own_data), "own_data", True, "cannot be split", "use --batch grow")
        self.machines = 1 if self.splits else self.joined.shares if self.joined else self._given_machines()

    @property
    def total_steps(self) -> int | None:
        """The length of the training, if the user has given it."""
        return self._all.get("total_steps")

    def own_folder(self, folder: Path, claims: bool) -> Path:
        """Return where this machine may keep the checkpoints that are meant for this folder."""
        if self.joined and self.splits and not self.joined.own_files:  # only the owner of the job writes there
            claims = False
        if self.joined:  # machines may spell the place differently, but give its folder the same name
            return own_folder(folder, Path(self.joined.folder).parent.name, self.joined.rank, claims)
        return own_folder(folder, str(self.settings["elastic"]), self.settings["rank"], claims)

    def epoch_length(self, batches: int, drops_last: bool) -> int:
        """Return the batches that this machine takes in an epoch, if its loader has so many."""
        if not self.has_own_data:
            return max(1, batches // self.machines if drops_last else -(-batches // self.machines))
        return batches if self.joined is None else _mean_length(self.joined, batches, self._all.get("timeout_s"))

    def wrap(self, optimizer: Optimizer | list[Optimizer], model: nn.Module, steps: int | None) -> DistributedOptimizer:
        settings = with_length(self.method, self.settings, steps)
        if self.method != "auto":
            settings.pop("total_steps", None)
        worker: Any = dist.group.WORLD if dist.is_initialized() and dist.get_world_size() > 1 else "gpu"
        wrapped = DistributedOptimizer(
            optimizer, with_outside(model, optimizer), self.method, worker=worker, **settings
        )
        participant = weakref.ref(participant_of(wrapped))
        MUTING.is_in_step = lambda: getattr(participant(), "phase", None) is Phase.COMPUTING
        if self.has_own_data:
            participant_of(wrapped).shares.make_own()
        return wrapped

    def _given_machines(self) -> int:
        """RANK and WORLD_SIZE do not count, because they describe the framework's own processes."""
        array = os.environ.get("SLURM_ARRAY_TASK_COUNT") if "workers" not in self.settings else None
        if array and "rank" not in self.settings:
            task, first = (int(os.environ[f"SLURM_ARRAY_TASK_{name}"]) for name in ("ID", "MIN"))
            rank = (task - first) // int(os.environ.get("SLURM_ARRAY_TASK_STEP", 1))
            self.settings |= {"rank": rank, "workers": int(array)}
        is_given = all(isinstance(self.settings.get(key), int) for key in ("rank", "workers"))
        remedy = "pass rank= and workers=, which count machines, or start the script with distsgd join"
        require(is_given, "elastic", self.settings["elastic"], "this machine does not know which one it is", remedy)
        require(self.settings["workers"] > 0, "workers", self.settings["workers"], "must be the number of machines")
        return int(self.settings["workers"])


def team_for(method: str | Algorithm, settings: Mapping[str, Any]) -> Team | None:
    """Return None unless the training is elastic. The framework's process group then spans all machines."""
    if joined() or settings.get("elastic"):
        return Team(method, settings)
    problem = "only works with elastic, because otherwise the framework divides the data"
    require("own_data" not in settings, "own_data", settings.get("own_data"), problem)
    return None


def own_folder(folder: Path, training: str, rank: int, claims: bool) -> Path:
    """Return the folder, or one inside it if another machine of this training `claims` it first.

    Machines that share a disk would otherwise delete each other's checkpoints.
    Claim it only before a save, because many scripts refuse a folder that holds files but no checkpoint.
    """
    store = Folder(folder)
    mark = f".distsgd-{zlib.crc32(training.encode()):08x}"
    own = str(rank).encode()
    is_own = True
    try:
        if owner := store.get(mark):
            is_own = owner == own
        elif claims:
            is_own = store.create(mark, own)
    except OSError:  # the mark is another user's, or else the framework reports a folder that cannot be written
        is_own = not os.path.lexists(folder / mark)
    return folder if is_own else folder / f"machine-{rank}"


def _mean_length(launcher: Joined, own: int, timeout_s: float | None) -> int:
    """Machines with their own data must end their epochs together. The first ones agree on their mean length."""
    store, folder = store_at(launcher.place, "PLACE"), f"lengths-{training_number(launcher)}"
    if isinstance(store, Client):
        store.is_here = launcher.serves
    try:
        mean = patiently(store, lambda: _agreed_length(store, folder, launcher, own), timeout_s or TIMEOUT_S)
    finally:
        store.close()
    if mean != own:
        log.warning("distsgd: this machine has %d batches, but an epoch has %d: the mean of all machines", own, mean)
    return mean


def _agreed_length(store: Store, folder: str, launcher: Joined, own: int) -> int:
    store.put(f"{folder}/{launcher.rank}", as_json({"batches": own}))
    say_at_s = env.now() + 5
    while not (agreed := get_json(store, f"{folder}/mean")):
        lengths = [get_json(store, f"{folder}/{name}")["batches"] for name in store.names(folder) if name.isdigit()]
        if len(lengths) >= launcher.machines:
            store.create(f"{folder}/mean", as_json({"batches": round(statistics.fmean(lengths))}))
            continue
        if env.now() > say_at_s:
            say_at_s += 300
            log.warning(
                "distsgd: waits for %d more machines, to learn their data's size", launcher.machines - len(lengths)
            )
        env.sleep(max(0.2, store.poll_s))
    return int(agreed["batches"])
