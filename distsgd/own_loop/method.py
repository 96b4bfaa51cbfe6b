"""Builds a method from the arguments of `DistributedOptimizer`.

It reads the files in conf/ without Hydra, because the user's script may be a Hydra application itself.
"""

import os
import re
import warnings
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from distsgd.algorithms.compression.encoding import Compression
from distsgd.algorithms.rounds import Federated
from distsgd.algorithms.stepwise import LocalSteps
from distsgd.algorithms.topology import Graph, Topology
from distsgd.algorithms.worker import Algorithm
from distsgd.core.conf import letters
from distsgd.core.conf.build import Node, build, locate, misplaced, nearest, targets
from distsgd.core.conf.checks import check_compression
from distsgd.core.conf.graphs import graph_for, make_topology
from distsgd.core.conf.options import RUNNER_KEYS, options_of, read_option
from distsgd.core.graphs.naming import is_path
from distsgd.core.graphs.objects import as_topology
from distsgd.core.graphs.weights import fingerprint
from distsgd.core.survival import methods_in, reuses_memory, steps_ahead, steps_in_place
from distsgd.errors import ConfigError, require

AUTO = "auto"  # not in conf/, because `own_loop.auto` chooses one of the methods there
Option = str | Mapping[str, Any]  # "top_k", or {"name": "top_k", "kept": 0.01}
AnyGraph = Any  # an `Option`, a path, a function of the number of workers, or what `as_topology` takes
BY_STEPS = {"fedavg": "FedAvg", "fedprox": "FedProx", "scaffold": "Scaffold"}  # a loop has no server
OF_ROUNDS = ("local_epochs", "full_batch", "private")
MISTAKEN = {"algorithm": "write method=", "timeout": "write timeout_s=", "lr": "set it on your own optimizer"}


@dataclass
class Method:
    name: str
    algorithm: Algorithm
    graph: Graph | None
    compression: Compression | None
    description: str  # all its settings, to compare them between workers and with a checkpoint
    named: "Method | None" = field(default=None, kw_only=True)  # the script's method, if this one takes its place

    @cached_property
    def synchronous(self) -> bool:
        return getattr(self.algorithm, "synchronous", True)

    @cached_property
    def steps_in_place(self) -> bool:
        return steps_in_place(self.algorithm)

    @cached_property
    def reuses_memory(self) -> bool:
        return reuses_memory(self.algorithm)

    @cached_property
    def reads_gradients(self) -> bool:
        compresses = self.compression is not None and "gradients" in getattr(self.algorithm, "sends", ())
        return compresses or self.steps_ahead or not self.steps_in_place

    @cached_property
    def steps_ahead(self) -> bool:
        return steps_ahead(self.algorithm)

    @property
    def classes(self) -> str:
        return " with ".join(type(part).__name__ for part in methods_in(self.algorithm))

    @property
    def shares_gradients(self) -> bool:
        """Whether all workers step along the same gradient, which may be compressed."""
        return getattr(self.algorithm, "sends", None) == {"gradients"}

    @property
    def shares_weights(self) -> bool:
        """Whether all workers take the same steps, even if provisional ones come between."""
        return self.shares_gradients or self.steps_ahead

    @property
    def keeps_workers_equal(self) -> bool:
        """Whether all workers have the same state after every step, as in AllReduce."""
        return self.shares_gradients and self.compression is None

    @property
    def paced_periods(self) -> list[int]:
        """The period of each part whose local steps go by speed."""
        return [part.period for part in _with_local_steps(self.algorithm) if part.base.by_speed]

    def declares(self, attribute: str, value: object = True) -> bool:
        """Return whether the method, or a method inside it, has an attribute with this value."""
        return any(getattr(part, attribute, None) == value for part in methods_in(self.algorithm))


def make_method(
    method: str | Algorithm,
    settings: Mapping[str, Any],
    topology: AnyGraph,
    compression: Option | Compression | None,
    workers: int,
    steps_per_epoch: int | None,
    present: int | None = None,
) -> Method:
    """Build and check a method. A topology or compression of None means the method's default.

    If machines may be added, `workers` is the most that there can be, and so many are `present` at first.
    """
    name, algorithm, defaults = _algorithm(method, settings)
    if hasattr(algorithm, "serve"):
        problem = "is asynchronous and needs a parameter server, which a training loop does not have"
        raise ConfigError("method", name, problem, "use run-experiment, or a method without a server, such as adpsgd")
    if isinstance(algorithm, Federated):
        problem = "needs a server and clients, which a training loop does not have"
        raise ConfigError("method", name, problem, 'use run-experiment, or method="fedavg"')
    if check := getattr(algorithm, "check", None):
        check(workers)

    label, node = _topology(defaults.get("topology", "none") if topology is None else topology, workers)
    if isinstance(node, dict) and "phases" in node and steps_per_epoch is None:
        raise ConfigError("topology", label, "changes at a given epoch", "pass steps_per_epoch=len(loader)")
    graph = graph_for(algorithm, node, workers, steps_per_epoch or 1, label, name, _warn)

    compression = defaults.get("compression", "none") if compression is None else compression
    built: Compression | None
    if isinstance(compression, Compression):
        kind, built = type(compression).__name__, compression
    else:
        kind, options = _option("compression", compression)
        built = build(options, "compression") if options else None
    if built is not None:
        check_compression(built, algorithm, present or workers, kind, name)

    description = without_addresses(f"{algorithm!r}, topology={label}, compression={built!r}")
    made = Method(name, algorithm, graph, built, description)
    for period in made.paced_periods:
        problem = "leaves by_speed nothing to skip, because all workers take the first and the last step of a round"
        require(period > 2, "period", period, problem, "use 3 or more, such as 20")
    return made


def _topology(given: AnyGraph, workers: int) -> tuple[str, Node | Topology]:
    """Return a topology's label, which workers and checkpoints compare, and its settings or the topology itself.

    The label of a user's graph depends only on its content.
    """
    if isinstance(given, Topology):
        return given.name, given
    if callable(given):
        graph = as_topology(given(workers), getattr(given, "__name__", "function"))
    elif isinstance(given, str | os.PathLike) or (isinstance(given, Mapping) and not _lists_neighbours(given)):
        label, node = _option("topology", _as_option(given))
        if all(target.startswith("distsgd.algorithms.") for target in targets(node)):
            return label, node
        graph = make_topology(node, workers)
    else:
        graph = as_topology(given, type(given).__name__)
    return f"graph-{fingerprint([graph])}", graph


def _lists_neighbours(given: Mapping[Any, Any]) -> bool:
    return bool(given) and all(isinstance(key, int) for key in given)


def _as_option(given: Any) -> Option:
    """Spell a path, or a dict whose name is a path, as the option `file`."""
    settings = dict(given) if isinstance(given, Mapping) else {"name": given}
    name = settings.get("name")
    if isinstance(name, os.PathLike) or (isinstance(name, str) and is_path(name)):
        return settings | {"name": "file", "path": os.fspath(name)}
    return settings


def _warn(note: str) -> None:
    warnings.warn(note.removeprefix("warning: "), stacklevel=2)


def without_addresses(text: str) -> str:
    return re.sub(r" at 0x\w+", "", text)


def _algorithm(method: str | Algorithm, settings: Mapping[str, Any]) -> tuple[str, Algorithm, dict[str, str]]:
    """Return the method's name, the method, and the options that it selects in other groups."""
    if isinstance(method, str):
        file, defaults = _read("algorithm", method)
        if method in BY_STEPS:
            file = {key: value for key, value in file.items() if key not in OF_ROUNDS} | {"momentum": "keep"}
            file["_target_"] = f"distsgd.algorithms.federated.{BY_STEPS[method]}"
        for key in sorted(settings.keys() & MISTAKEN.keys() - file.keys()):
            raise ConfigError(key, settings[key], "there is no such setting", MISTAKEN[key])
        node = {key: value for key, value in file.items() if key not in RUNNER_KEYS}
        others = {key: value for key, value in settings.items() if key != "by_speed"}
        algorithm = build(_changed(node, others, "algorithm"), "algorithm")
        _set_by_speed(method, algorithm, settings.get("by_speed", False))
        return method, algorithm, defaults
    if isinstance(method, type):
        raise ConfigError("method", method.__name__, "is a class", f"pass an instance: {method.__name__}(...)")
    name = type(method).__name__
    if not hasattr(method, "run") or not hasattr(method, "topology"):
        raise ConfigError("method", name, 'must be a name such as "diloco", or an instance of a Stepwise class')
    for key, value in settings.items():
        what = f"base=LocalSteps(by_speed={value})" if key == "by_speed" else "it"
        raise ConfigError(key, value, "cannot change a method that is already built", f"pass {what} to {name}(...)")
    package, _, module = type(method).__module__.rpartition(".")
    has_file = package == "distsgd.algorithms" and module in options_of("algorithm")
    return name, method, read_option("algorithm", module)[1] if has_file else {}


def _with_local_steps(algorithm: Algorithm) -> list[Any]:
    periodic = (part for part in methods_in(algorithm) if hasattr(part, "period"))
    return [part for part in periodic if isinstance(getattr(part, "base", None), LocalSteps)]


def _set_by_speed(name: str, algorithm: Algorithm, by_speed: Any) -> None:
    require(isinstance(by_speed, bool), "by_speed", by_speed, "must be True or False")
    parts, remedy = _with_local_steps(algorithm), "use local_sgd, diloco or streaming_diloco"
    require(parts or not by_speed, "by_speed", True, f"{name} needs every worker to take every step", remedy)
    for part in parts:
        part.base.by_speed |= by_speed


def _read(group: str, name: str) -> tuple[Node, dict[str, str]]:
    if name not in (known := options_of(group)):
        key = "method" if group == "algorithm" else group
        known = [each for each in known if group != "algorithm" or not _has_server(each)]
        known += [AUTO] * (group == "algorithm")
        raise ConfigError(key, name, f"there is no such {key}", nearest(name, known))
    return read_option(group, name)


def _has_server(method: str) -> bool:
    kind = locate(read_option("algorithm", method)[0]["_target_"], "algorithm")
    return hasattr(kind, "serve") or (isinstance(kind, type) and issubclass(kind, Federated) and method not in BY_STEPS)


def _option(group: str, option: Option) -> tuple[str, Node]:
    settings = dict(option) if isinstance(option, Mapping) else {"name": option}
    name: Any = settings.pop("name", None)
    require(isinstance(name, str), group, option, 'must be a name, or a dict with a "name" and settings')
    return name, _changed(_read(group, name)[0], settings, group)


def _changed(node: Node, settings: Mapping[str, Any], path: str) -> Node:
    """Return a node with other settings. Their keys may be dotted, or be the symbols of the method's paper."""
    node = dict(node)
    for typed, value in settings.items():
        full = letters.key_for(typed, node, path) or typed
        key, _, inner = full.removeprefix(f"{path}.").partition(".")
        value = {inner: value} if inner else value
        if isinstance(node.get(key), dict) and isinstance(value, Mapping) and "_target_" not in value:
            value = _changed(node[key], value, f"{path}.{key}")
        elif key not in node:
            for outer in (outer for outer, part in node.items() if isinstance(part, dict) and key in part):
                raise ConfigError(key, value, f"is a setting of `{outer}`", f'write {outer}={{"{key}": {value!r}}}')
            if "_target_" not in node:  # otherwise `build` checks the key
                raise ConfigError(f"{path}.{key}", value, "there is no such setting", misplaced(key, node, path, node))
        node[key] = value
    return node
