"""What has been handed out and computed of the running step."""

from dataclasses import KW_ONLY, dataclass, field

from torch import Tensor

from distsgd.split_batch.logs import Logs
from distsgd.split_batch.quotas import Batch, Part
from distsgd.split_batch.speed import Timer

Losses = list[tuple[Tensor, float]]  # the script's own tensors, with their weights


@dataclass
class Attempt:
    """One try at a step. It is given up if the step has to begin again."""

    owed: list[Batch]  # before it took some of that
    checked_means: int | None = None  # a script may call backward again once it is complete
    calls: int = 0  # of `share`
    samples: int = 0  # of all machines
    new_samples: int = 0  # the others make up for lost work, which saves no time
    own_samples: int = 0
    longest: int = 0  # the samples of this machine's busiest process
    dealt: list[tuple[int, int, Batch]] = field(default_factory=list)  # each with its step and machine
    losses: Losses = field(default_factory=list)
    _: KW_ONLY
    timer: Timer
    checksum: int = 0  # of the script's batches
    is_trial: bool = False  # this machine's only pass trains nothing
    has_restarted_loader: bool = False
    parts: dict[int, list[Part]] = field(default_factory=dict)  # of the last `share`, by rank
    owed_batches: int = 0  # among those
    missing: list[Part] = field(default_factory=list)  # of late machines, until this one has been given them
    absent: set[int] = field(default_factory=set)  # the ranks that have not delivered their parts
    totals: dict[str, list[float]] = field(default_factory=dict)  # that all machines have counted, by what they count
    lacks_counts: bool = False  # of some machine, in those
    tokens: float | None = None  # of this machine, if the script divides the step's loss by their number
    gathers_logs: bool = False
    logs: list[Logs] = field(default_factory=list)  # of this process, until they are
    gathered_logs: list[Logs] = field(default_factory=list)
    kept_loss: float = 0.0  # of the samples that were in time


def total_of(losses: Losses) -> Tensor | float:
    """It does not wait for a GPU."""
    return sum((each * weight for each, weight in losses if weight), 0.0)
