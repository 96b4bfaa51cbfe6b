"""The failure plan: when workers die or pause, and when links degrade. conf/failures/none.yaml shows the format."""

import itertools
import math
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Literal

from distsgd.core.conf.build import nearest
from distsgd.errors import ConfigError, as_typed, require
from distsgd.runner.cluster import checks
from distsgd.runner.cluster.checks import FRACTION, NON_NEGATIVE, POSITIVE, SECONDS, is_number, require_entry
from distsgd.runner.cluster.links import Link, LinkChange

PLAN = "failures.plan"
NO_CHANGE = {"loss": 0.0, "bandwidth_factor": 1.0, "latency_factor": 1.0}
LINK_DEFAULTS = {"from_s": 0.0, "until_s": math.inf, **NO_CHANGE}

Entry = dict[str, Any]
What = Literal["dies", "returns", "pauses", "resumes"]
ENDS: dict[What, What] = {"dies": "returns", "pauses": "resumes"}
TRANSITIONS: dict[What, dict[str, str]] = {
    "returns": {"dead": "alive"},
    "resumes": {"paused": "alive"},
    "pauses": {"alive": "paused"},
    "dies": {"alive": "dead", "paused": "dead"},
}
"""How each event changes a worker's state. Simultaneous events happen in this order."""


@dataclass(frozen=True)
class Happening:
    """One event of one worker."""

    time_s: float
    worker: int
    what: What


@dataclass(frozen=True)
class LinkTrouble:
    """Degrades a link for a period."""

    from_s: float
    until_s: float
    loss: float
    bandwidth_factor: float
    latency_factor: float

    def __call__(self, link: Link, now: float) -> Link:
        if not self.from_s <= now < self.until_s:
            return link
        latency_s, bandwidth = link.latency_s * self.latency_factor, link.bandwidth * self.bandwidth_factor
        return replace(link, latency_s=latency_s, bandwidth=bandwidth, loss=1 - (1 - link.loss) * (1 - self.loss))


@dataclass
class Failures:
    """The plan, and how a run reacts to it. conf/failures/none.yaml explains the settings."""

    plan: list[Any] = field(default_factory=list)
    timeout_s: float = 60.0
    detection_s: float = 0.0
    return_state: Literal["checkpoint", "neighbour", "initial"] = "neighbour"
    collective: Literal["fail", "continue"] = "fail"

    def __post_init__(self) -> None:
        checks.check_numbers("failures", vars(self), timeout_s=SECONDS, detection_s=SECONDS)
        example = self.plan if isinstance(self.plan, dict) else {"worker": 3, "dies_at_s": 12}
        require(isinstance(self.plan, list), PLAN, self.plan, f"must be a list, e.g. {as_typed([example])}")
        if self.collective == "continue" and self.return_state != "neighbour":
            problem = "with failures.collective=continue a returning worker takes the state of the others"
            raise ConfigError("failures.return_state", self.return_state, problem, "remove one of the two settings")
        for entry in self.plan:
            names_one = isinstance(entry, dict) and len({"worker", "node", "link"} & set(entry)) == 1
            require_entry(names_one, PLAN, entry, "must name a worker, a node or a link (only one of them)")

    def happenings(self, workers: int, workers_per_node: int) -> list[Happening]:
        """Return the events of all workers, sorted by time."""
        entries = [entry for entry in self.plan if "link" not in entry]
        events = [event for entry in entries for event in _events(entry, workers, workers_per_node)]
        events.sort(key=lambda event: (event.time_s, list(TRANSITIONS).index(event.what), event.worker))
        states: dict[int, str] = {}
        for event in events:
            state = states.get(event.worker, "alive")
            if state not in TRANSITIONS[event.what]:
                problem = f"worker {event.worker} {event.what} at {event.time_s:g} s, but it is {state} then"
                raise ConfigError(PLAN, ..., problem, "its entries must not overlap")
            states[event.worker] = TRANSITIONS[event.what][state]
        return events

    def pauses(self, worker: int, workers: int, workers_per_node: int) -> list[tuple[float, float]]:
        """Return the start and end of each pause of a worker."""
        return _spans(self.happenings(workers, workers_per_node), worker, "pauses")

    def absences(self, worker: int, workers: int, workers_per_node: int) -> list[tuple[float, float]]:
        """Return the start and end of each period in which a worker is dead."""
        return _spans(self.happenings(workers, workers_per_node), worker, "dies")

    def link_changes(self, nodes: int) -> dict[tuple[int, int], LinkChange]:
        """Return how the plan changes each link, by (source node, target node)."""
        entries: dict[tuple[int, int], list[LinkTrouble]] = {}
        for entry in self.plan:
            if "link" in entry:
                for pair in checks.node_pairs(PLAN, entry, nodes):
                    entries.setdefault(pair, []).append(LinkTrouble(**_link_settings(entry)))
        return {pair: partial(_degrade, each) for pair, each in entries.items()}


def _spans(events: list[Happening], worker: int, start: What) -> list[tuple[float, float]]:
    times = [event.time_s for event in events if event.worker == worker and event.what in (start, ENDS[start])]
    return list(itertools.zip_longest(times[::2], times[1::2], fillvalue=math.inf))


def _degrade(entries: list[LinkTrouble], usual: Link) -> Link:
    """Return the link at time 0, with its later states chained to it by `then`."""
    times = {0.0, *(time_s for each in entries for time_s in (each.from_s, each.until_s))} - {math.inf}
    link, until_s = None, math.inf
    for time_s in sorted(times, reverse=True):
        degraded = usual
        for trouble in entries:
            degraded = trouble(degraded, time_s)
        link = replace(degraded, until_s=until_s, then=link)
        until_s = time_s
    return link or usual


def each_of(entry: Entry, who: str) -> list[Any]:
    """Return the workers or nodes that an entry names, always as a list."""
    named = entry.get(who, [])
    return named if isinstance(named, list) else [named]


def _events(entry: Entry, workers: int, workers_per_node: int) -> Iterator[Happening]:
    who, size = ("worker", 1) if "worker" in entry else ("node", workers_per_node)
    times, count = _event_times(entry, who), workers // size
    for number in each_of(entry, who):
        exists = type(number) is int and 0 <= number < count
        require_entry(exists, PLAN, entry, f"there is no {who} {number}; {who}s are 0 to {count - 1} in this run")
        for worker in range(number * size, (number + 1) * size):
            yield from (Happening(float(time_s), worker, what) for what, time_s in times.items())


def _event_times(entry: Entry, who: str) -> dict[What, float]:
    start: What = "dies" if "dies_at_s" in entry else "pauses"
    begin, end = f"{start}_at_s", f"{ENDS[start]}_at_s"
    _check_entry(entry, [who, *(f"{what}_at_s" for what in TRANSITIONS)], **{begin: SECONDS})
    remedy = "set dies_at_s (and returns_at_s), or pauses_at_s and resumes_at_s"
    require_entry(begin in entry, PLAN, entry, f"the {who} neither dies nor pauses", remedy)
    for key in entry:
        require_entry(key in (who, begin, end), PLAN, entry, f"{key} does not go with {begin}", remedy)
    if entry.get(end) is None:
        require_entry(start == "dies", PLAN, entry, f"{end} is missing")
        return {start: entry[begin]}
    is_later = is_number(entry[end]) and entry[begin] < entry[end] < math.inf
    require_entry(is_later, PLAN, entry, f"{end} must be seconds, and must be later than {begin}")
    return {start: entry[begin], ENDS[start]: entry[end]}


def _link_settings(entry: Entry) -> Entry:
    """Check an entry about a link, and return its numbers with the defaults filled in."""
    known, settings = ["link", "both_ways", *LINK_DEFAULTS], LINK_DEFAULTS | entry
    _check_entry(entry, known, from_s=SECONDS, loss=FRACTION, bandwidth_factor=POSITIVE, latency_factor=NON_NEGATIVE)
    is_later = is_number(settings["until_s"]) and settings["from_s"] < settings["until_s"]
    require_entry(is_later, PLAN, entry, "must have from_s < until_s, both in seconds")
    changes = any(settings[key] != value for key, value in NO_CHANGE.items())
    require_entry(changes, PLAN, entry, "changes nothing", "set loss, bandwidth_factor or latency_factor, or remove it")
    return {key: settings[key] for key in LINK_DEFAULTS}


def _check_entry(entry: Entry, known: Collection[str], **ranges: checks.Range) -> None:
    for key, value in entry.items():
        if key not in known:
            require_entry(False, PLAN, entry, f"{key} is unknown", nearest(str(key), known))
        if key in ranges:
            allows, description = ranges[key]
            require_entry(is_number(value) and allows(value), PLAN, entry, f"{key} must be {description}")
