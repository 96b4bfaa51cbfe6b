"""Drop settings that a user's class inherits from a built-in option but cannot use.

For example, `model._target_=mynet.MyNet` starts from model=mlp, but MyNet takes no `hidden`. Typed settings are kept.
"""

import inspect
from collections.abc import Mapping

from distsgd.core.conf import names
from distsgd.core.conf.build import locate, parameters_of
from distsgd.core.graphs.naming import is_file
from distsgd.runner.data import LOADERS
from distsgd.runner.settings.identity import (
    CAME_BESIDE,
    added_later,
    chosen,
    has_own_dataset,
    inheritable,
    ledger_entry,
)
from distsgd.runner.settings.schema import Config, Node


def drop_unused_settings(config: Config) -> None:
    """Drop inherited settings that a dataset or model does not require, or that another class does not accept."""
    for group in ("dataset", "model", "topology", "sampling", "schedule", "compression"):
        if chosen(config, group) == config.choices.get(group) or is_file(config[group]):
            continue
        node = config[group]
        required = {name for name, each in _parameters(node, group).items() if each.default is each.empty}
        for key in ledger_entry(config, group).keys() & node.keys() - {"_target_"}:
            is_used = key in required if group in ("dataset", "model") else _accepts(node, group, key)
            if not is_used and f"{group}.{key}" not in config.typed:
                del node[key]
    if has_own_dataset(config):
        _drop_newer_dataset_settings(config)
    if not str(config.model.get("_target_")).startswith("distsgd.models."):
        _drop_newer_settings(config, "model")


def drop_unused_method_settings(config: Config) -> None:
    """Drop the default settings of a replaced inner method, as after `algorithm.base._target_=...SGP`."""
    defaults = added_later("algorithm") | ledger_entry(config, "algorithm")
    for key, default in defaults.items():
        part, _, name = key.rpartition(".")
        inner = config.algorithm.get(part)
        if isinstance(inner, dict) and name != "_target_" and inner.get(name, ...) == default:
            is_replaced = names.short(str(inner.get("_target_"))) != defaults.get(f"{part}._target_")
            is_typed = f"algorithm.{key}" in config.typed
            if is_replaced and not is_typed and not _accepts(inner, f"algorithm.{part}", name):
                del inner[name]
    _drop_newer_settings(config, "algorithm")


def _drop_newer_settings(config: Config, group: str) -> None:
    """Keep a user's class that is based on an option such as `dpsgd` from inheriting settings that it got later."""
    node = config[group]
    later = inheritable(config, group)
    for key in CAME_BESIDE[group].keys() & later.keys() & node.keys():
        is_inherited = node[key] == later[key] and f"{group}.{key}" not in config.typed
        if is_inherited and (f"{group}._target_" in config.typed or not _accepts(node, group, key)):
            del node[key]


def _drop_newer_dataset_settings(config: Config) -> None:
    """Keep a user's dataset that is based on `text` or `imagenet` from inheriting settings that these got later."""
    node = config.dataset
    if node.get("loader_processes", ...) is None:
        node["loader_processes"] = LOADERS
    newer = added_later("dataset") | {"evaluated_samples": node.get("evaluated_samples")}
    if {"by_name", "token_bits"} <= node.keys() or {"loader_processes", "resize"} <= node.keys():
        for key in newer.keys() & node.keys():
            is_used = key in _parameters(node, "dataset") and node[key] is not None
            if node[key] == newer[key] and not is_used and f"dataset.{key}" not in config.typed:
                del node[key]
    elif node.get("marks", ...) is None and "tokenizer" in node and "marks" not in _parameters(node, "dataset"):
        del node["marks"]  # of `shakespeare`


def _parameters(node: Node, path: str) -> Mapping[str, inspect.Parameter]:
    return parameters_of(locate(node.get("_target_"), path))


def _accepts(node: Node, path: str, name: str) -> bool:
    return any(each.name == name or each.kind is each.VAR_KEYWORD for each in _parameters(node, path).values())
