"""What the first machine and an added one tell each other. All of it is JSON, and arrives in order."""

from enum import StrEnum, auto
from typing import Any, NamedTuple

ORDER = "order"  # these begin the keys of messages
NOTE = "note"
LATE = "late"
REPORT = "report"
AT_CLOSE = "at close"


class OrderKind(StrEnum):
    """What an order asks for."""

    WORK = auto()  # take this step, as its deal says
    CLOSE = auto()  # end it with the first machine's gradient
    MEET = auto()  # go on in lockstep
    STOP = auto()  # save and exit
    END = auto()  # the first machine's script has ended the training
    LEAVE = auto()  # this machine alone
    AGAIN = auto()  # this is never sent. The machine that gave the orders is gone, so ask again


class Dismissal(StrEnum):
    """Why an added machine must leave."""

    BEHIND = auto()  # it joins again
    DRIFTED = auto()  # likewise
    SLOW = auto()  # it stands by for a while
    COSTLY = auto()  # it stands by for long
    WRONG = auto()  # it is refused


class Order(NamedTuple):
    """One message of the first machine."""

    kind: str
    step: int  # the number of those before it
    details: dict[str, Any] = {}  # noqa: RUF012 - nobody changes it


class StepStatus(NamedTuple):
    """An added machine's report, with which it begins each step."""

    step: int
    report: list[float]  # see `dealer.Report`
    weights: list[float]  # a few
    checked_step: int  # its last one, and the result of its pass
    probe: list[float]
    doubts: int  # the checks that it has asked for. Its script may have taken labels from a loader that ended early
    link_s: float  # that its last gradient has taken to arrive


class Closing(NamedTuple):
    """The details of an order that closes a step."""

    loss: float
    rates: list[float]
    saved_s: float
    samples: int  # a checksum of the step's
    is_empty: bool  # the gradient has overflowed
    logs: list[Any]  # of the step's whole batches
    ranks: list[int]  # whose samples are in the gradient
    pieces: list[int]  # of the gradient in the backlog, unless the receiver has it already
