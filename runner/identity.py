"""A run's identity: a hash of what determines its results, so that the same command finds the same run again.

Paths, resources, logging and the like stay out. So does every key that stands at the default it had when it was added
(`ledger.yaml`): a key added later, at a default that changes nothing, orphans no old run, and a default changed later
gives new runs a new identity.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any

from distsgd.errors import as_typed as as_typed
from distsgd.runner import names
from distsgd.runner.build import renamed, targets
from distsgd.runner.config import follows_rule, has_cluster, timing_only
from distsgd.runner.corrections import OF_READING
from distsgd.runner.schema import Settings, mapping
from distsgd.runner.yaml_files import read_yaml

GROUPS = ("algorithm", "topology", "dataset", "sampling", "model", "problem", "optimizer", "schedule", "compression")
NAMED = ("algorithm", "topology", "dataset", "model", "optimizer", "schedule", "sampling")
"""What summaries tell by name: of the option, or of a class in its place."""
VIRTUAL_GROUPS = ("cluster", "cost", "failures")
"""Part of a run's identity where they have an effect."""
WITHOUT_TRAINING = {"dataset": "digits", "model": "mlp"}
"""With problem=none these groups have no effect; whatever was chosen, the identity holds this."""
OUTSIDE = {
    "choices", "typed", "servers", "asynchronous", "evaluated_model",
    "judged_by", "tokens_per_sample", "bytes_per_token",
    "launcher", "results_dir", "rerun", "dry_run", "checkpoint_every", "data",
    "record_every", "warmup_iterations", "tensorboard",
    "cluster.compute.trace",  # its content counts: trace_sha256
    "dataset.root", "dataset.download", "dataset.loader_processes", "dataset.tokenizer",
    "dataset.evaluated_samples",  # part of data_fingerprint where it leaves something out
}  # fmt: skip
BY_SHAPE = {"distsgd.algorithms.decoupled_momentum.DeMo", "distsgd.algorithms.compression.power_sgd.PowerSGD"}
"""To all others it is nothing which network a cost is of."""
PROVENANCE = ("corrections", "code", "data_fingerprint")
"""What a run was made by and from, beside its settings. Keys that are there only where they say something."""
UNKNOWN = "unknown"
"""The provenance of a run that was made before it was noted; no part of its identity."""
ALWAYS = {"nodes", "gpus_per_node", "epochs", "batch_size", "seed", "device", "backend"}
LEDGER = Path(__file__).with_name("ledger.yaml")
DEFAULTS_SINCE = {"diloco": {"outer_momentum": 0.9}}
"""Defaults of methods that are no longer the ledger's: a method's plain name stands for these."""


@cache
def ledger() -> dict[str, dict[str, Any]]:
    """The defaults that keys had when they were added, for the top level ("") and each `<group>/<option>`."""
    return {str(section): dict(defaults) for section, defaults in read_yaml(LEDGER)[0].items()}


def later(group: str) -> dict[str, Any]:
    """Keys that released options of a group got later on. An option from outside that is based on one has them too."""
    return ledger().get(f"{group}/*", {})


def chosen(config: Settings, group: str) -> Any:
    """The option of a group, or the class that was named in its place: `model._target_=mynet.MyNet`."""
    option, node = config["choices"].get(group), config.get(group)
    target = node.get("_target_") if isinstance(node, dict) else None
    if not isinstance(target, str):
        return option
    target = names.short(target)
    if ledger().get(f"{group}/{option}") == {}:  # an option that is nothing
        return target
    return option if ledger().get(f"{group}/{option}", {}).get("_target_", target) == target else target


def has_own_dataset(config: Settings) -> bool:
    """Whether the data set is made by code from outside this project."""
    return not names.short(str(config["dataset"].get("_target_"))).startswith("runner.")


def as_before(key: str, choices: Mapping[str, Any]) -> dict[str, Any]:
    """What a dotted key stands at in a run from before it was there, by that key; {} where it is none of the run's."""
    group = key.partition(".")[0]
    option = choices.get(group)
    its = {f"{group}.{name}": value for name, value in (ledger().get(f"{group}/{option}") or later(group)).items()}
    defaults = its if group in choices else ledger()[""]
    return {key: defaults[key]} if key in defaults else {}


def scoped(config: Settings) -> dict[str, dict[str, Any]]:
    """The keys that may matter, by ledger section, dotted within it."""
    every = (*GROUPS, *VIRTUAL_GROUPS)
    top = {k: v for k, v in config.items() if k not in every and k not in OUTSIDE and v != UNKNOWN}
    sections = {"": dict(flat(top))}
    for group in every if has_cluster(config) else GROUPS:
        if group == "compression" and config["choices"].get(group) in (None, "none") and not config.get(group):
            continue
        if timing_only(config) and group in WITHOUT_TRAINING:
            sections[f"{group}/{WITHOUT_TRAINING[group]}"] = {}
            continue
        sections[f"{group}/{config['choices'].get(group)}"] = _of_group(config, group)
    return sections


def _of_group(config: Settings, group: str) -> dict[str, Any]:
    its = {key: value for key, value in flat(mapping(config)[group]) if f"{group}.{key}" not in OUTSIDE}
    if group == "cost" and BY_SHAPE.isdisjoint([*targets(config["algorithm"]), *targets(config.get("compression"))]):
        return {key: value for key, value in its.items() if key.partition(".")[0] != "network"}
    return its


def off_default(values: dict[str, Any], defaults: dict[str, Any]) -> dict[str, Any]:
    """The values that have no default, or another one."""
    return {k: v for k, v in values.items() if k not in defaults or defaults[k] != v}


def content(config: Settings) -> dict[str, Any]:
    """What is hashed: the choice of every group, and the keys that are not at their ledger default."""
    chosen: dict[str, Any] = {"launcher": config["launcher"]["kind"]}
    for section, values in scoped(config).items():
        always = {k: v for k, v in values.items() if k in ALWAYS}
        defaults = ledger().get(section) or later(section.split("/")[0])
        if section.startswith("dataset/") and has_own_dataset(config):  # its `column` is not ours
            defaults = off_default(defaults, later("dataset"))
        kept = always | off_default(values, defaults)
        if section:
            group, option = section.split("/", 1)
            chosen[group] = {"": option} | kept
        else:
            chosen |= kept
    if corrections := [name for name in chosen.pop("corrections", []) if name not in OF_READING]:
        chosen["corrections"] = corrections
    return chosen


def identity(config: Settings) -> str:
    """12 hexadecimal digits of the settings, and after a hyphen 6 of each part of its provenance, if it has any.

    So the runs that the same settings have made, with other code or data or before a correction, are found by name.
    """
    hashed = content(config)
    origin = {key: hashed.pop(key) for key in PROVENANCE if key in hashed}
    parts = [value if isinstance(value, str) else _digest({key: value})[:6] for key, value in origin.items()]
    return "-".join([_digest(hashed)[:12], *parts])


def _digest(content: dict[str, Any]) -> str:
    text = json.dumps(_one_spelling(content), sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(text.encode()).hexdigest()


def _one_spelling(value: Any) -> Any:
    """Whole numbers as ints: 1 and 1.0 are the same setting."""
    if isinstance(value, dict):
        return {key: _one_spelling(each) for key, each in value.items()}
    if isinstance(value, list):
        return [_one_spelling(each) for each in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


def variant(config: Settings) -> str:
    """The method's settings that differ from its defaults, for tables: "overlap=1, merge=exact"; "" for none.

    A method from outside has no defaults in the ledger: all its settings are named.
    """
    section = f"algorithm/{config['choices'].get('algorithm')}"
    outside = {"_target_": names.short(config["algorithm"]["_target_"]), "worker": "node"} | later("algorithm")
    defaults = ledger().get(section, outside)
    changed = off_default(_of_group(config, "algorithm"), defaults)
    changed.pop("_target_", None)  # told by name
    if config.get("compression"):
        section = f"compression/{config['choices'].get('compression')}"
        its = _off_option("compression", section, _of_group(config, "compression"), config)
        changed |= {"compression": chosen(config, "compression")}
        changed |= {f"compression.{key}": value for key, value in its.items() if key != "_target_"}
    return ", ".join(f"{k}={as_typed(v)}" for k, v in changed.items())


def settings_in(variant: str) -> dict[str, str]:
    """Setting -> value, of "K2=32, S=4"."""
    parts = (part.partition("=") for part in variant.split(", ") if part)
    return {name: value for name, _, value in parts}


def method(algorithm: str, variant: str) -> str:
    """A method in words: "sgp (overlap=1)"."""
    return f"{algorithm} ({variant})" if variant else algorithm


def named_today(algorithm: str, variant: str) -> str:
    """Of a `variant`, which says what differs from the ledger's defaults, what differs from those of today.

    >>> named_today("diloco", "period=50, outer_momentum=0.9"), named_today("diloco", "")
    ('period=50', 'outer_momentum=0.5')
    """
    if algorithm not in DEFAULTS_SINCE:
        return variant
    then, now = ledger()[f"algorithm/{algorithm}"], DEFAULTS_SINCE[algorithm]
    its = {key: as_typed(then[key]) for key in now} | settings_in(variant)
    return ", ".join(f"{key}={value}" for key, value in its.items() if key not in now or value != as_typed(now[key]))


def method_name(config: Settings) -> str:
    """The method in words: "sgp (overlap=1)"."""
    algorithm = str(chosen(config, "algorithm"))
    return method(algorithm, named_today(algorithm, variant(config)))


def settings(config: Settings) -> str:
    """All other settings that differ from their defaults, for telling runs apart: "model.hidden=[16], ..."."""
    return ", ".join(settings_told(config))


def settings_told(config: Settings) -> list[str]:
    """The same one by one."""
    told = {"nodes", "gpus_per_node", "epochs", "batch_size", "seed", "device", "backend", "optimizer.lr", *PROVENANCE}
    told |= following_from_steps(config)
    parts = []
    for section, values in scoped(config).items():
        group = section.split("/")[0]
        if group not in ("algorithm", "compression"):  # which are the method's variant
            changed = _off_option(group, section, values, config)
            if group in NAMED:
                changed.pop("_target_", None)
            named = {f"{group}.{k}" if group else k: v for k, v in changed.items()}
            if group == "optimizer" and _has_rate_of_its_own(config):
                named = {k: v for k, v in named.items() if k != "optimizer.reference_lr"}
                parts.append(f"optimizer.lr={as_typed(config['optimizer']['lr'])}")
            parts += [f"{key}={as_typed(value)}" for key, value in named.items() if key not in told]
    return parts


def _off_option(group: str, section: str, values: dict[str, Any], config: Settings) -> dict[str, Any]:
    """The values that are not the option's own.

    Those of an option from outside are not known: of its settings these are the ones that were typed.
    """
    if section in ledger():
        return off_default(values, ledger()[section])
    return {key: value for key, value in values.items() if _typed(f"{group}.{key}", config)}


def following_from_steps(config: Settings) -> set[str]:
    """Settings in epochs that were worked out from numbers of steps or tokens."""
    found: set[str] = set()
    if config.get("steps") or config.get("tokens"):
        found |= {"epochs", "schedule.warmup_epochs"}
    if config["evaluation"].get("every_steps"):
        found.add("evaluation.every")
    return {key for key in found if key not in config.get("typed", [])}


def provenance(config: Settings) -> dict[str, str]:
    """What a run was made by and from, for its summary; nothing of most."""
    found = {key: value for key in ("data", *PROVENANCE) if (value := mapping(config).get(key))}
    return {key: ", ".join(value) if isinstance(value, list) else value for key, value in found.items()}


def _has_rate_of_its_own(config: Settings) -> bool:
    """Whether the learning rate is neither the linear-scaling rule's nor the optimiser's default."""
    default = ledger().get(f"optimizer/{config['choices'].get('optimizer')}", {}).get("lr")
    return not follows_rule(config) and config["optimizer"]["lr"] != default


def _typed(key: str, config: Settings) -> bool:
    """Whether a dotted key, or a node above it, was set on the command line."""
    return any(key == typed or key.startswith(f"{typed}.") for typed in config.get("typed", []) if "." in typed)


def is_outside(key: str) -> bool:
    """Whether a dotted key, or the node that it is in, determines no results."""
    return key in OUTSIDE or key.partition(".")[0] in OUTSIDE


def flat(node: Mapping[str, object], prefix: str = "") -> list[tuple[str, Any]]:
    """Nested keys as dotted ones."""
    items: list[tuple[str, Any]] = []
    for key, value in node.items():
        if isinstance(value, dict):
            items += flat(value, f"{prefix}{key}.")
        else:
            is_named = key == "_target_" or isinstance(value, list)
            items.append((f"{prefix}{key}", renamed({key: value}, names.short)[key] if is_named else value))
    return items
