"""The line in which "auto" says what it has measured and chosen."""

import json
import os
import shlex

from distsgd.core.choosing import STUDIED_WORKERS, Choice, Estimate, Facts, estimate
from distsgd.own_loop.auto.links import Link

DEPENDS = "less if your batch is already large"
UNKNOWN = (
    f"The gain in time to a loss is unknown for more than {STUDIED_WORKERS} workers; "
    "to measure it, compare a short run with one on half of the machines"
)
OWN_COLLECTIVES = (
    "THAT GAIN IS TOO HIGH, because your loop itself waits for the network in every step; remove its all_reduce or "
    "barrier, or start it with distsgd join"
)


def line(link: Link, facts: Facts, best: Estimate, free_bytes: float, limit: str | None, collectives: int) -> str:
    """`limit` says why a faster method is not possible. The script itself has so many `collectives` per step."""
    measured = [f"{_rate(link.bytes_per_s)} and {_time(link.latency_s)} of latency between {link.workers} workers"]
    measured.append(f"{_time(facts.step_s)} per step")
    if max(facts.speeds) > 1.2:
        measured[-1] += f" ({_time(facts.step_s / max(facts.speeds))} on the fastest)"
    if facts.codec_s:
        measured.append(f"{_time(facts.codec_s[best.choice.codec or 'int8'])} to compress")
    work = f"{best.throughput:.2g} times the throughput of one machine"
    if best.choice != Choice():
        work += f" (plain AllReduce: {estimate(Choice(), facts).throughput:.2g})"
    sentences = [
        f"measured {', '.join(measured)} and {free_bytes / 1e9:.1f} GB of free memory",
        f"It chose {best.choice.title}" + (f", because {limit}" if limit else ""),
        f"Expect {_time(best.step_s)} per step, which is {work}",
        UNKNOWN if best.span is None else f"To the same loss, expect {best.in_words} its speed; {DEPENDS}",
        *["SEVERAL MACHINES WILL NOT PAY here: use one, faster links or more work per step"] * (not best.pays),
        *[OWN_COLLECTIVES] * (collectives * link.latency_s > facts.step_s / 10),
    ]
    return ". ".join(sentences)


def line_on_split(link: Link, choice: Choice, step_s: float, alone_s: float) -> str:
    exactness = "exact" if choice == Choice() else "NOT EXACT, so the loss may fall a little more slowly"
    return (
        f"measured {_rate(link.bytes_per_s)} and {_time(link.latency_s)} of latency between {link.workers} workers. "
        f"It chose {choice.title}, which is {exactness}. Expect {_time(step_s)} per step, against {_time(alone_s)} on "
        f"the fastest machine alone. The explicit flags are {call(choice, None)}"
    )


def line_on_worth(worth: float, workers: int, expected: Estimate) -> str:
    sentences = [f"finds that the changes of {workers} workers are worth those of {worth:.1f} independent ones"]
    if expected.span is not None:
        sentences.append(f"To the same loss, now expect {expected.in_words} the speed of one machine")
    if not expected.pays or worth < workers / 2:
        verdict = "The workers mostly repeat each other" if expected.pays else "SEVERAL MACHINES HARDLY PAY here"
        sentences.append(f"{verdict}: use fewer machines, or a smaller batch on each and more steps")
    return ". ".join(sentences)


def other_arguments(worker: object, elastic: object, rank: int | None, workers: int | None) -> str:
    """Write out the arguments that say who trains together, because the explicit call needs them too."""
    given = {"worker": worker, "elastic": elastic or None, "rank": rank, "workers": workers}
    return "".join(f", {key}={_literal(value)}" for key, value in given.items() if value is not None)


def _literal(value: object) -> str:
    if isinstance(value, str | os.PathLike):
        return json.dumps(os.fspath(value), ensure_ascii=False)
    return str(value) if isinstance(value, int) else "..."  # a process group or a mesh


def call(choice: Choice, others: str | None) -> str:
    """Return the call with these `others` of its arguments, or without any the flags of `distsgd join`."""
    if others is None:
        values = {key: each if isinstance(each, str) else json.dumps(each) for key, each in choice.arguments.items()}
        flags = [word for key, each in values.items() for word in ("--set", f"{key}={each}")]
        return shlex.join(["--method", choice.method, *flags])
    return f"{choice.call.removesuffix(')')}{others})"


def _time(seconds: float) -> str:
    return f"{seconds:.1f} s" if seconds >= 0.9995 else f"{1000 * seconds:.3g} ms"


def _rate(bytes_per_s: float) -> str:
    return f"{bytes_per_s / 1.25e8:.1f} Gbit/s" if bytes_per_s >= 1.249e8 else f"{bytes_per_s / 1.25e5:.3g} Mbit/s"
