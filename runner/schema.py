"""What a configuration holds: as it is composed, and as it is resolved."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, NotRequired, TypedDict, cast

from omegaconf import MISSING

Node = dict[str, Any]
"""A group's settings: those of the option, or of the class in its place."""
Count = int | float | str | None
"""A whole number that may be written as 10k: `runner.yaml_numbers` reads it, and `runner.config` checks it."""


@dataclass
class EvaluationSchema:
    every: Any = 1  # a number; see runner/config.py
    every_steps: Count = None
    batch_size: int = 500
    batch_norm: str = "own"
    model: str = "auto"
    own: str = "always"
    stop_diverged: bool = False


@dataclass
class ServerSchema:
    placement: str = "beside_0"
    shards: int = 1


@dataclass
class Schema:
    """Types of the top-level keys, checked by Hydra as they are typed. Groups bring their own keys."""

    algorithm: Any = MISSING
    topology: Any = MISSING
    compression: Any = MISSING
    dataset: Any = MISSING
    sampling: Any = MISSING
    model: Any = MISSING
    problem: Any = MISSING
    optimizer: Any = MISSING
    schedule: Any = MISSING
    cluster: Any = MISSING
    cost: Any = MISSING
    failures: Any = MISSING
    launcher: Any = MISSING
    nodes: int = 4
    gpus_per_node: int | None = None
    epochs: int = 10
    steps: Count = None
    tokens: Count = None
    batch_size: int | None = None
    seed: int = 0
    device: str = "auto"
    backend: str = "auto"
    threads_per_worker: int = 1
    evaluation: EvaluationSchema = field(default_factory=EvaluationSchema)
    server: ServerSchema = field(default_factory=ServerSchema)
    results_dir: str = "results"
    rerun: bool = False
    dry_run: bool = False
    checkpoint_every: Count = None
    record_every: Count = None
    warmup_iterations: Count = None
    tensorboard: bool = False


class Settings(TypedDict):
    """The tree of conf/ in plain containers, but for the keys that may be left open."""

    algorithm: Node
    topology: Node
    dataset: Node
    sampling: Node
    model: Node
    problem: Node
    optimizer: Node
    schedule: Node
    compression: NotRequired[Node]  # not in runs from before it was there
    cluster: Node
    cost: Node
    failures: Node
    launcher: Node
    nodes: int
    epochs: float  # not whole where steps or tokens say how many
    steps: int | None
    tokens: int | None
    seed: int
    device: str
    backend: str | None
    threads_per_worker: int
    evaluation: Node
    server: Node
    results_dir: str
    rerun: bool
    dry_run: bool
    checkpoint_every: int | None
    record_every: int | None
    tensorboard: bool
    choices: dict[str, str | None]  # group -> option
    typed: list[str]  # keys of what was typed
    corrections: NotRequired[list[str]]


class Composed(Settings):
    """What was typed, and the defaults."""

    gpus_per_node: int | None
    batch_size: int | None
    warmup_iterations: int | None


class Config(Settings):
    """A resolved configuration, which a run has: see `runner.configuration.resolve`."""

    gpus_per_node: int
    batch_size: int
    warmup_iterations: int
    asynchronous: bool
    servers: int
    evaluated_model: str
    judged_by: NotRequired[str]  # of text: "loss"
    tokens_per_sample: NotRequired[int]  # of text
    bytes_per_token: NotRequired[float]  # likewise, where it is known
    code: NotRequired[str]
    data: NotRequired[str]
    data_fingerprint: NotRequired[str]


Cell = tuple[Config, list[str]]
"""One resolved configuration of a command line, and the overrides that made it."""
ComposedCell = tuple[Composed, list[str]]


def mapping(config: Settings) -> dict[str, Any]:
    """The same, for keys that are known by name only."""
    return cast("dict[str, Any]", config)
