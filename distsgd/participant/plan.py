"""What an adapter and a `Participant` tell each other."""

import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any

from distsgd.own_loop.elastic.handover import Stateful as Stateful
from distsgd.own_loop.steps import Scaling as Scaling


@dataclass(kw_only=True)
class Plan:
    """A framework's training, as its adapter has found it."""

    total: int | None  # of steps. The framework may end sooner, or take more
    shared: Sequence[Stateful] = ()  # a returning machine gets their states
    compared: Mapping[str, object] = field(default_factory=dict)  # a machine with other values is refused
    own_data: str | None = None  # describes this machine's data, if each has its own
    variables: Callable[[], Mapping[str, Any]] = dict  # where to search for moving averages
    output: str | None = None  # the folder for its results
    on_stop: Callable[[], None] | None = None  # writes the framework's own checkpoint after `distsgd stop`
    wish_to_save: threading.Event = field(default_factory=threading.Event)  # asks for a checkpoint soon


class Turn(Enum):
    """What `begin_step` tells an adapter to do."""

    COMPUTE = auto()
    JUMP = auto()  # bring the framework to the participant's step, and ask again
    TRIAL = auto()  # with a split batch: time some passes that train nothing, and ask again
    END = auto()


class Phase(Enum):
    """Where a participant is in its training."""

    WAITING = auto()  # for its first `begin_step`
    BEHIND = auto()  # it has jumped, and the framework has yet to follow
    COMPUTING = auto()
    BETWEEN_STEPS = auto()
    FINISHED = auto()  # it has the final model
    LEFT = auto()  # without finishing
