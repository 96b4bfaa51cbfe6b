"""A run's identity is a hash of the settings that determine its results, so the same command finds the same run.

`ledger.yaml` records the default that each key had when it was added. A key with that value is not hashed. So adding a
key keeps all identities, and changing a default gives new ones. An option without an entry, such as a new method, is
hashed with all its settings. Paths, resources and logging are never hashed.
"""

import hashlib
import json
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any

from distsgd.core.conf import names
from distsgd.core.conf.build import renamed, targets
from distsgd.core.conf.declarations import declared
from distsgd.core.conf.yaml_files import read_yaml
from distsgd.core.graphs import naming
from distsgd.errors import as_typed
from distsgd.runner.settings.config import GRADIENT_TIME, RATES, TUNE, default_gradient_s, follows_rule
from distsgd.runner.settings.corrections import OF_READING
from distsgd.runner.settings.schema import Settings
from distsgd.runner.settings.setting import Setting

GROUPS = ("algorithm", "topology", "dataset", "sampling", "model", "problem", "optimizer", "schedule", "compression")
NAMED = ("algorithm", "topology", "dataset", "model", "optimizer", "schedule", "sampling")
"""The groups whose option or class a summary names."""
IN_VARIANT = ("algorithm.", "compression.")
VIRTUAL_GROUPS = ("cluster", "cost", "failures")
WITHOUT_TRAINING = {"dataset": "digits", "model": "mlp"}
"""With problem=none these groups have no effect, so the identity always holds these options."""
OUTSIDE = {
    "choices", "typed", "colon_targets", "to_try", "servers", "asynchronous", "evaluated_model",
    "judged_by", "tokens_per_sample", "bytes_per_token", "speedups", "flops_per_sample", "gossips", "inputs",
    "is_federated", "round_steps", "planned_rounds", "least_batch_size",
    "launcher", "results_dir", "rerun", "dry_run", "checkpoint_every", "data", "offload", "save_model",
    "record_every", "warmup_iterations", "tensorboard", "recording", "checkpoint_every_s",
    "cluster.compute.trace",  # its content is hashed as trace_sha256
    "tuning.wait", "tuning.start", "tuning.factor", "tuning.most_rates", "tuning.refine",  # the rate is their result
    "cost.frozen_bytes",  # only plans use it
    "dataset.root", "dataset.download", "dataset.loader_processes", "dataset.tokenizer",
    "dataset.evaluated_samples",  # part of data_fingerprint if it leaves samples out
}  # fmt: skip
OF_READER = (
    "marks",
    "format",
    "template",
    "class_folders",
)  # of a built-in dataset; data_fingerprint covers their effect
BY_SHAPE = {target for target, value in declared("sized_by_layers").items() if value}  # only these use cost.network
TIME_TO_COMPRESS = ("compress_on", "compress_bandwidth", "gpu_memory_bandwidth")  # of `cost`; need a compression
PROVENANCE = (
    *("corrections", "code", "data_fingerprint", "graph_fingerprint", "split_fingerprint", "measured_with"),
    "input_fingerprint",
)
"""Most runs have none of these keys."""
UNKNOWN = "unknown"  # stands for a fingerprint that an earlier version did not record, and is not hashed
AUTO = "evaluation.batch_norm", "auto"  # not hashed: where it differs from the ledger's `own`, a run has a correction
ALWAYS = {"nodes", "gpus_per_node", "epochs", "batch_size", "seed", "device", "backend"}
CAME_BESIDE = {
    "algorithm": {"period": "in_turns", "rounds": "biased", "each_layer": "consensus", "nesterov_step": "beta"},
    "model": {"norm": "fc_std", "groups": "fc_std", "projection_shortcuts": "fc_std"},
}
"""Later keys with common names, each with an older one. An option that lacks the older one has inherited neither."""
NEW_NAMES = {
    "algorithm": ("d2", "relaysgd"),
    "topology": ("chain", "tree", "file", "davis", "small_world"),
    "sampling": ("dirichlet", "label_shards", "natural", "few_classes", "random_shards"),
    "dataset": ("mnist", "huggingface"),
    "model": ("mnist_2nn", "mnist_cnn", "lenet_unpadded", "vgg11_cifar"),
    "optimizer": ("gradient_descent", "sgd_matrices"),
}
"""Options that came after users could have their own of these names. Those keep their identities."""
LEDGER = Path(__file__).with_name("ledger.yaml")
DEFAULTS_SINCE: dict[str, dict[str, Any]] = {
    **{name: {"momentum": "reset"} for name in ("fedavg", "fedprox", "scaffold")},
    "diloco": {"outer_momentum": 0.9},
    "sparseloco": {"period": 4, "lookahead": 0.6, "rule": "clear", "flush": True},
}
"""Today's defaults, where they differ from the ledger's."""
SUCCEEDS = {f"algorithms.fedavg.{name}": f"algorithms.federated.{name}" for name in ("FedAvg", "FedProx", "Scaffold")}
"""Today's classes of some options, each with the one in the ledger."""


@cache
def ledger() -> dict[str, dict[str, Any]]:
    """Return the defaults that keys had when they were added, for the top level ("") and each `<group>/<option>`."""
    return {str(section): dict(defaults) for section, defaults in read_yaml(LEDGER)[0].items()}


def ledger_entry(config: Settings, group: str) -> dict[str, Any]:
    """Return the ledger's defaults for the chosen option of a group, or {} if it has no entry."""
    return _entry(config, group) or {}


def _entry(config: Settings, group: str) -> dict[str, Any] | None:
    option = config["choices"].get(group)
    entry = ledger().get(f"{group}/{option}")
    if entry and option in NEW_NAMES.get(group, ()) and f"{group}._target_" not in (config.get("typed") or ()):
        target = (config.get(group) or entry).get("_target_")
        return entry if names.short(str(target)) == entry["_target_"] else None
    return entry


def added_later(group: str) -> dict[str, Any]:
    """Return the keys that were added to existing options of a group. Users' options may inherit them."""
    return ledger().get(f"{group}/*", {})


def inheritable(config: Settings, group: str) -> dict[str, Any]:
    """Return the keys of `added_later` that the chosen option may have inherited. Its own `period` is none of them."""
    foreign = {key for key, older in CAME_BESIDE.get(group, {}).items() if older not in config[group]}
    return {key: value for key, value in added_later(group).items() if key not in foreign}


def chosen(config: Settings, group: str) -> Any:
    """Return the name of a group's option, or of the class that replaces it: `model._target_=mynet.MyNet`."""
    option, node = config["choices"].get(group), config.get(group)
    if group in WITHOUT_TRAINING and config.is_analytic:
        return config["choices"]["problem"] if group == "dataset" else "vector"
    if not isinstance(node, dict) or not isinstance(node.get("_target_"), str):
        return option
    if option == "file" and naming.is_file(node):
        return naming.file_name(node)
    target, entry = names.short(node["_target_"]), _entry(config, group)
    if entry is None:
        return target if group == "algorithm" and "algorithm._target_" in (config.get("typed") or ()) else option
    return option if entry and entry.get("_target_", target) in (target, SUCCEEDS.get(target)) else target


def has_own_dataset(config: Settings) -> bool:
    """Return whether the dataset comes from code outside this project."""
    return not names.short(str(config.dataset.get("_target_"))).startswith("runner.")


def active_groups(config: Settings) -> list[str]:
    """Return the groups that have an effect on the run."""
    idle = {*WITHOUT_TRAINING} if config.timing_only else set()
    if not config.compression and config.get("choices", {}).get("compression") in (None, "none"):
        idle.add("compression")
    groups = (*GROUPS, *VIRTUAL_GROUPS) if config.launcher.has_cluster else GROUPS
    return [group for group in groups if group not in idle]


def as_before(key: str, choices: Mapping[str, Any]) -> dict[str, Any]:
    """Return {key: value} for a run that is older than the dotted key, or {} if the key does not apply to it."""
    group, _, name = key.partition(".")
    if group not in choices:
        return {key: ledger()[""][key]} if key in ledger()[""] else {}
    inherited = {key: value for key, value in added_later(group).items() if key not in CAME_BESIDE.get(group, {})}
    defaults = ledger().get(f"{group}/{choices[group]}") or inherited
    return {key: defaults[name]} if name in defaults else {}


def _top_values(config: Settings) -> dict[str, Any]:
    skipped = {*GROUPS, *VIRTUAL_GROUPS, *OUTSIDE}
    values = flat({key: value for key, value in config.items() if key not in skipped and value != UNKNOWN})
    return {key: value for key, value in values if key not in OUTSIDE and (key, value) != AUTO}


def _group_values(config: Settings, group: str) -> dict[str, Any]:
    values = {key: value for key, value in flat(config[group]) if f"{group}.{key}" not in OUTSIDE}
    if group == "dataset" and not has_own_dataset(config):
        values = {key: value for key, value in values.items() if key not in OF_READER}
    if group == "problem" and values.get("batched") == "auto":  # it only rounds differently than the ledger's false
        del values["batched"]
    for function in ("scores", "loss") if group == "problem" else ():
        if f"{function}._target_" in values:  # as people type it
            values = {function: values.pop(f"{function}._target_")} | values
    if naming.is_file(config[group]):
        values = {key: value for key, value in values.items() if key not in naming.OF_READING}
    if group == "cost" and not config.compression:
        values = {key: value for key, value in values.items() if key not in TIME_TO_COMPRESS}
    if group == "cost" and BY_SHAPE.isdisjoint(targets([config.algorithm, config.compression])):
        return {key: value for key, value in values.items() if key.partition(".")[0] != "network"}
    return values


def _changed(values: dict[str, Any], defaults: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in values.items() if defaults.get(key, ...) != value}


def _hashed(values: dict[str, Any], defaults: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in values.items() if key in ALWAYS} | _changed(values, defaults)


def scoped(config: Settings) -> dict[str, dict[str, Any]]:
    """Return the values that may affect results, by their section of the ledger."""
    groups = {f"{group}/{config.choices.get(group)}": _group_values(config, group) for group in active_groups(config)}
    groups |= {f"{group}/{option}": {} for group, option in WITHOUT_TRAINING.items() if config.timing_only}
    return {"": _top_values(config)} | groups


def content(config: Settings) -> dict[str, Any]:
    """Return what is hashed: the option of every group, and the values that differ from the ledger's defaults."""
    hashed: dict[str, Any] = {"launcher": config.launcher.kind} | _hashed(_top_values(config), ledger()[""])
    for group in active_groups(config):
        defaults = ledger_entry(config, group) or inheritable(config, group)
        if group == "dataset" and has_own_dataset(config):  # its keys, such as `column`, may mean something else
            defaults = _changed(defaults, added_later(group))
        hashed[group] = {"": str(config.choices.get(group))} | _hashed(_group_values(config, group), defaults)
    if config.timing_only:
        hashed |= {group: {"": option} for group, option in WITHOUT_TRAINING.items()}
    if corrections := [name for name in hashed.pop("corrections", []) if name not in OF_READING]:
        hashed["corrections"] = corrections
    return hashed


def identity(config: Settings) -> str:
    """Return 12 hexadecimal digits for the settings, then a hyphen and 6 more for each key of PROVENANCE in use."""
    hashed = content(config)
    origin = {key: hashed.pop(key) for key in PROVENANCE if key in hashed}
    parts = [value if isinstance(value, str) else _digest({key: value})[:6] for key, value in origin.items()]
    return "-".join([_digest(hashed)[:12], *parts])


def _digest(content: dict[str, Any]) -> str:
    text = json.dumps(_one_spelling(content), sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(text.encode()).hexdigest()


def _one_spelling(value: Any) -> Any:
    """Turn whole floats into ints, because 1 and 1.0 are the same setting."""
    if isinstance(value, dict):
        return {key: _one_spelling(each) for key, each in value.items()}
    if isinstance(value, list):
        return [_one_spelling(each) for each in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


def variant(config: Settings) -> str:
    """Return the method's settings that differ from its ledger entry, or all if it has none: "K2=32, S=4"."""
    defaults = ledger_entry(config, "algorithm") or {"worker": "node"} | inheritable(config, "algorithm")
    changed = _changed(_group_values(config, "algorithm"), defaults)
    changed.pop("_target_", None)
    if config.compression:
        changed |= {"compression": chosen(config, "compression")} | _changed_in(config, "compression")
    for name in (key.removeprefix("algorithm.") for key in _chosen_by_search(config) if key.startswith(IN_VARIANT)):
        changed.pop(name, None)  # it comes last, whether or not the search has chosen the default
        changed[name] = TUNE
    return ", ".join(f"{key}={as_typed(value)}" for key, value in changed.items())


def _chosen_by_search(config: Settings) -> list[str]:
    """Return the keys whose values are results, so that names show `tune` in their place."""
    return [] if config.tuning.trial else config.tuning.keys


def settings_in(variant: str) -> dict[str, str]:
    """Split a variant such as "K2=32, S=4" into {setting: value}."""
    return {each.key: each.value for each in map(Setting.of, filter(None, variant.split(", ")))}


def method(algorithm: str, variant: str) -> str:
    """Return a method's label, such as "sgp (overlap=1)"."""
    return f"{algorithm} ({variant})" if variant else algorithm


def parts_of_method(label: str) -> tuple[str, str]:
    """Undo `method`."""
    algorithm, _, variant = label.partition(" (")
    return algorithm, variant.removesuffix(")")


def named_today(algorithm: str, variant: str) -> str:
    """Rewrite a variant so that it lists the differences from today's defaults instead of the ledger's.

    >>> named_today("diloco", "period=50, outer_momentum=0.9"), named_today("diloco", "")
    ('period=50', 'outer_momentum=0.5')
    """
    if algorithm not in DEFAULTS_SINCE:
        return variant
    then, now = ledger()[f"algorithm/{algorithm}"], DEFAULTS_SINCE[algorithm]
    values = {key: as_typed(then[key]) for key in now} | settings_in(variant)
    return ", ".join(f"{key}={value}" for key, value in values.items() if key not in now or value != as_typed(now[key]))


def method_name(config: Settings) -> str:
    """Return the label of a run's method."""
    algorithm = str(chosen(config, "algorithm"))
    return method(algorithm, named_today(algorithm, variant(config)))


def settings(config: Settings) -> str:
    """Return the changed settings that are neither in the variant nor in a column: "model.hidden=[16], ..."."""
    return ", ".join(settings_told(config))


def settings_told(config: Settings) -> list[str]:
    """Return the same as `settings`, as a list."""
    hidden = {*ALWAYS, *PROVENANCE, "precision", *following_from_steps(config)}
    hidden |= {"evaluation.train_samples", "evaluation.model"} - {*config.typed} if config.is_analytic else set()
    changed = _changed(_top_values(config), ledger()[""])
    lr = config.optimizer.get("lr")
    has_own_lr = not follows_rule(config) and lr != ledger_entry(config, "optimizer").get("lr")
    hidden.add("optimizer.reference_lr" if has_own_lr else "optimizer.lr")
    for group in active_groups(config):
        if group == "optimizer":
            changed["optimizer.lr"] = lr
        if group not in ("algorithm", "compression"):
            changed |= _changed_in(config, group)
    seconds = None if GRADIENT_TIME in config.typed else changed.get(GRADIENT_TIME)
    if seconds and seconds in ("auto", default_gradient_s(config)):
        hidden.add(GRADIENT_TIME)  # it follows from the batch size
    if changed.get("cost.compress_on") == "gpu" and "cost.compress_on" not in config.typed:
        hidden.add("cost.compress_on")  # it follows from the cost's name
    if changed.pop("problem.one_by_one", None):  # it only keeps such a run's identity apart
        changed["problem.batched"] = False
    hidden.add("tuning.key")
    for tuned in _chosen_by_search(config):
        if tuned in RATES:
            hidden = (hidden | {*RATES}) - {tuned}
        else:
            changed.pop(tuned, None)  # as in `variant`
        changed |= {} if tuned.startswith(IN_VARIANT) else {tuned: TUNE}
    return [f"{key}={as_typed(value)}" for key, value in changed.items() if key not in hidden]


def _changed_in(config: Settings, group: str) -> dict[str, Any]:
    """Return a group's changed settings by full key. For an option without a ledger entry, these are the typed ones."""
    values = _changed(_group_values(config, group), ledger_entry(config, group))
    if group in (*NAMED, "compression"):
        values.pop("_target_", None)
    has_entry = _entry(config, group) is not None
    typed = tuple(f"{key}." for key in config.typed if "." in key)
    named = {f"{group}.{key}": value for key, value in values.items()}
    return {key: value for key, value in named.items() if has_entry or f"{key}.".startswith(typed)}


def following_from_steps(config: Settings) -> set[str]:
    """Return the keys whose values in epochs were computed from steps, tokens or the ends of rounds."""
    keys = {"epochs", "schedule.warmup_epochs"} if config.steps or config.tokens else set()
    if config.evaluation.every_steps or config.clients or config.get("is_federated"):
        keys.add("evaluation.every")
    keys |= {"steps"} if config.rounds else set()
    keys |= {"evaluation.every_steps"} if config.evaluation.every_rounds else set()
    return keys - {*config.typed}


def provenance(config: Settings) -> dict[str, str]:
    """Return the data's name, the corrections and the fingerprints for a run's summary."""
    found = {key: value for key in ("data", *PROVENANCE) if (value := config.get(key))}
    return {key: ", ".join(value) if isinstance(value, list) else value for key, value in found.items()}


def is_outside(key: str) -> bool:
    """Return whether a dotted key is left out of identities."""
    return key in OUTSIDE or key.partition(".")[0] in OUTSIDE


def flat(node: Mapping[str, object], prefix: str = "") -> list[tuple[str, Any]]:
    """Return the (dotted key, value) pairs of a tree, with each `_target_` in its short form."""
    items: list[tuple[str, Any]] = []
    for key, value in node.items():
        if isinstance(value, dict):
            items += flat(value, f"{prefix}{key}.")
        else:
            is_named = key == "_target_" or isinstance(value, list)
            items.append((f"{prefix}{key}", renamed({key: value}, names.short)[key] if is_named else value))
    return items
