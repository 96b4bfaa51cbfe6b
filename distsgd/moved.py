"""Keeps the released names of the modules that have moved. Both names give the same module."""

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

FOLDERS = {  # the modules that have moved from one package to another
    ("own_loop", "own_loop.data"): "sampler shares",
    ("own_loop", "own_loop.diagnosis"): "audit checks nans short_runs traffic warning",
    ("own_loop", "own_loop.gradients"): "buffers guarded_reducer idle_buckets reducers reduction uneven wrappers",
    ("own_loop", "own_loop.mean_model"): "averaging coded_mean comparing finishing showing",
    ("own_loop", "own_loop.ranks"): "gloo_interface layout peers together watch",
    ("own_loop", "own_loop.script"): "closures fingerprints flat_model inner parameters passing_on probe "
    "random_states shards",
    ("own_loop", "own_loop.storage"): "bucket_checkpoints bucket_saves checkpoints earlier_rule model_state "
    "new_settings placing pretrained saving sharded_states uploads",
    ("own_loop", "participant"): "optimizer",
    ("own_loop.joined", "participant"): "arguments",
    ("own_loop.participant", "participant"): "at_place average building company in_group participant processes "
    "randomness",
    ("own_loop.split", "split_batch"): "dealer debts messages polling prospects random_numbers sampler savings "
    "settings shape speed split standby work",
    ("own_loop.split", "split_batch.cutting"): "loss_graph losses",
    ("own_loop.split", "split_batch.lockstep"): "choice",
    ("core", "split_batch"): "quotas",
}
MODULES = {
    **{f"{old}.{name}": f"{new}.{name}" for (old, new), names in FOLDERS.items() for name in names.split()},
    "own_loop.participant": "participant",
    "own_loop.participant.terms": "participant.plan",
    "own_loop.split": "split_batch",
    "own_loop.split.terms": "split_batch.options",
}
RENAMED = {"own_loop.split.terms": {"Terms": "StepOptions"}}


class Forwarder:
    """The finder and loader of those names."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        is_moved = name.startswith("distsgd.") and name.removeprefix("distsgd.") in MODULES
        return ModuleSpec(name, self) if is_moved else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """An empty one will do, because `exec_module` replaces it."""

    def exec_module(self, module: ModuleType) -> None:
        old = module.__name__.removeprefix("distsgd.")
        sys.modules[module.__name__] = new = import_module(f"distsgd.{MODULES[old]}")
        vars(new).update({name: getattr(new, now) for name, now in RENAMED.get(old, {}).items()})


def install() -> None:
    """It comes first. Otherwise a moved package would load its modules a second time, under their old names."""
    sys.meta_path.insert(0, Forwarder())
