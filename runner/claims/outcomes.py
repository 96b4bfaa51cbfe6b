"""Sum up a claim's answers on one system: a verdict for each statement, and one for all together."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from distsgd.runner.claims.answers import ACROSS, Answer, Combine, Effect, Verdict, every, overall

COUNTED: dict[Verdict, str] = {"holds": "holding", "does not hold": "failing", "undecided": "undecided"}


@dataclass(frozen=True)
class Statement:
    """One part of a claim. Its numbers span the system's ranges and the 95 % intervals over seeds."""

    part: str  # empty if the claim has only one
    verdict: Verdict
    numbers: str
    n: int
    reason: str  # why it is undecided, and what would decide it


@dataclass(frozen=True)
class Outcome:
    """The verdict on a claim for one system."""

    verdict: Verdict
    reason: str
    statements: list[Statement]

    @property
    def holding(self) -> str:
        """How many statements hold, such as "3 of 4". Empty for a single statement."""
        held = sum(each.verdict == "holds" for each in self.statements)
        return f"{held} of {len(self.statements)}" if len(self.statements) > 1 else ""

    @property
    def numbers(self) -> str:
        if not self.holding:
            return self.statements[0].numbers
        verdicts = [each.verdict for each in self.statements]
        counts = (f"{verdicts.count(verdict)} {word}" for verdict, word in COUNTED.items() if verdict in verdicts)
        return f"statements: {', '.join(counts)}"

    @property
    def listed(self) -> list[Statement]:
        """The statements to show below the verdict: none if there is only one. They do not repeat its reason."""
        several = self.statements if self.holding else []
        return [replace(each, reason="") if each.reason == self.reason else each for each in several]


def outcome_of(answers: Sequence[Answer], combine: Combine = every, unknown: str = "") -> Outcome:
    """Combine the answers that count. `unknown` names what would decide if the corners of a range disagree."""
    counted = [answer for answer in answers if not answer.beside]
    statements = []
    for part in dict.fromkeys(answer.part for answer in counted):
        own = [answer for answer in counted if answer.part == part]
        verdict, reason = _verdict(own, every, unknown)
        statements.append(Statement(part, verdict, ", ".join(map(str, spanned(own))), fewest_seeds(own), reason))
    return Outcome(*_verdict(counted, combine, unknown), statements)


def _verdict(answers: Sequence[Answer], combine: Combine, unknown: str) -> tuple[Verdict, str]:
    if (verdict := overall(answers, combine)) != "undecided":
        return verdict, ""
    if undecided := [answer for answer in answers if answer.verdict == "undecided"]:
        return verdict, max(undecided, key=_difficulty).why
    return verdict, f"it holds in only a part of the range; {unknown} would decide it"


def _difficulty(answer: Answer) -> tuple[bool, float]:
    """Rank undecided answers. A specific reason outranks the usual one, and a wide interval a narrow one."""
    return answer.why != ACROSS, max((effect.high - effect.low for effect in answer.effects), default=0.0)


def spanned(answers: Sequence[Answer]) -> list[Effect]:
    """Merge the effects that measure the same thing into one range."""
    merged: dict[str, Effect] = {}
    for effect in (effect for answer in answers for effect in answer.effects):
        known = merged.get(effect.words, effect)
        merged[effect.words] = replace(effect, low=min(known.low, effect.low), high=max(known.high, effect.high))
    return [*merged.values()]


def fewest_seeds(answers: Sequence[Answer]) -> int:
    """Return the fewest seeds behind an answer. Simulated times that are the same for every seed need none."""
    varying = [answer for answer in answers if any(effect.low != effect.high for effect in answer.effects)]
    return min((answer.n for answer in varying or answers), default=0)
