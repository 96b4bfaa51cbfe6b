"""Judge the claims of results/published/claims.csv on the runs that are there."""

import contextlib
import operator
import shlex
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import cache, partial, reduce
from pathlib import Path
from typing import Any

from distsgd.positional import also_by_position
from distsgd.runner.claims import ethernet
from distsgd.runner.claims.answers import Answer, Verdict, by_cost
from distsgd.runner.claims.checks import CHECKS as CHECKS
from distsgd.runner.claims.checks import Check as Check
from distsgd.runner.claims.evidence import Evidence
from distsgd.runner.claims.outcomes import Outcome, fewest_seeds, outcome_of
from distsgd.runner.claims.systems import LABELS, PAPER
from distsgd.runner.errors import MissingRunsError
from distsgd.runner.report.published import SHOWN, rows
from distsgd.runner.runs.archives import COME_ALONG
from distsgd.runner.runs.metrics import whose_score
from distsgd.runner.runs.order import shorten
from distsgd.runner.runs.run import Run
from distsgd.runner.studies import catalogue
from distsgd.runner.studies.study_runs import runs_of

SCALE = "virtual"  # the only scale at which claims are checked
SMALL = "with a much smaller model"


@also_by_position("about_time", "by_system", "explanation")
@dataclass(frozen=True)
class Judged:
    """A claim with its verdicts. `verdict` and `reason` are those on the paper's own system."""

    id: str
    claim: str
    source: str
    expression: str
    scale: str
    verdict: Verdict = "not run"
    reason: str = ""
    answers: list[Answer] = field(default_factory=list)
    n: int = 0  # the fewest seeds behind an answer that counts
    clock: str = ""
    task: str = ""
    runs: str = ""
    command: str = ""  # makes the runs that the claim needs
    problems: list[str] = field(default_factory=list)
    by_cost: dict[str, Verdict] = field(default_factory=dict)  # under general assumptions, for both costs of ResNet-50
    about_time: bool = field(default=False, kw_only=True)  # if not, both systems have the same outcome
    by_system: dict[str, Outcome] = field(default_factory=dict, kw_only=True)  # empty if it could not be judged
    explanation: str = field(default="", kw_only=True)
    is_small: bool = field(default=False, kw_only=True)  # it rests on training a much smaller model than the paper's

    @property
    def caveat(self) -> str:
        """The words that follow the verdict."""
        return SMALL if self.is_small else ""

    @property
    def outcomes(self) -> dict[str, Outcome]:
        """The outcomes to show, by the name of their system."""
        if self.about_time:
            return {LABELS[key]: outcome for key, outcome in self.by_system.items()}
        return {"any system": self.by_system[PAPER]} if self.by_system else {}

    def as_json(self) -> dict[str, Any]:
        return asdict(self) | {"answers": [answer.as_json() for answer in self.answers]}


def published() -> list[dict[str, str]]:
    """Return the rows of claims.csv: id, paper, claim, mark, source."""
    return rows("claims")


def papers() -> list[str]:
    """Return the papers that have claims."""
    return list(dict.fromkeys(row["paper"] for row in published()))


def judge(results_dirs: Sequence[Path], scale: str, of: str | None = None) -> list[Judged]:
    """Judge all claims, or those of the paper or id `of`."""
    read = cache(partial(Evidence.of, results_dirs=results_dirs))  # the claims of a paper share their runs
    return [_judge(row, read, results_dirs, scale) for row in published() if of in (None, row["paper"], row["id"])]


def _judge(row: dict[str, str], read: Callable[[str], Evidence], results_dirs: Sequence[Path], scale: str) -> Judged:
    source = row["source"] + (" (a secondary source)" if row["mark"] == "second" else SHOWN[row["mark"]])
    judged = Judged(row["id"], row["claim"], source, expression="", scale=scale)
    if (check := CHECKS.get(row["id"])) is None:
        return replace(judged, reason="nothing checks it yet; add it to CHECKS in runner/claims/checks.py")
    expression = " ".join((check.function.__doc__ or "").split())
    judged = replace(judged, expression=expression, about_time=bool(check.systems), explanation=check.explanation)
    studies = [catalogue.load(name) for name in check.studies.split()]
    place = results_dirs[0]
    elsewhere = "" if place == Path("results") else f" results_dir={shlex.quote(str(place))}"
    command = " && ".join(f"run-experiment experiment={study.name} scale={SCALE}{elsewhere}" for study in studies)
    if scale != SCALE:
        return replace(judged, reason=f"the claim is checked at scale={SCALE} only", command=command)
    evidence = evidence_of(check, read).unused(partial(runs_of, studies, scale, results_dirs))
    try:
        answers = check.on_systems(evidence)
    except (MissingRunsError, ValueError) as error:
        is_missing = isinstance(error, MissingRunsError)
        verdict: Verdict = "not run" if is_missing else "undecided"
        reason = f"there are {error}" if is_missing else str(error)
        return replace(judged, verdict=verdict, reason=reason, problems=evidence.problems, command=command)
    by_system = {key: _outcome(check, answers, key) for key in LABELS}
    task, clock = _task(evidence.used), shorten(sorted({str(run.values.get("clock")) for run in evidence.used}))
    general = _under_general_assumptions(check, evidence)
    others = [replace(answer, beside=True) for answer in general if answer.assumption]
    if check.measured is not None:
        command += f" && run-experiment experiment={ethernet.STUDY} scale=laptop{elsewhere}"
        emulated = read(catalogue.load(ethernet.STUDY).preset("laptop")).unused()
        with contextlib.suppress(MissingRunsError):  # these runs are optional
            others += check.measured(emulated, evidence)
            evidence.problems += emulated.problems
            evidence.used += emulated.used
    return replace(
        judged,
        verdict=by_system[PAPER].verdict,
        reason=by_system[PAPER].reason,
        by_system=by_system,
        answers=[*answers, *others],
        by_cost={cost: verdict for cost, (verdict, _) in by_cost(general, check.combine).items()},
        n=fewest_seeds([answer for answer in answers if not answer.beside]),
        problems=evidence.problems,
        task=task,
        is_small=any(not run.timing_only for run in evidence.used if run.values.get("clock") == "virtual"),
        runs=_where(evidence.used, results_dirs),
        clock=clock,
        command=command,
    )


def evidence_of(check: Check, read: Callable[[str], Evidence]) -> Evidence:
    """Return the runs of all presets that a check's studies have. `read` returns those of one."""
    presets = dict.fromkeys(catalogue.load(name).preset(SCALE) for name in check.studies.split())
    return reduce(operator.or_, map(read, presets))


def _outcome(check: Check, answers: Sequence[Answer], system: str) -> Outcome:
    unknown = check.systems[system].unknown if check.systems else ""
    parts = [answer.part for answer in answers]  # both systems list them in the same order
    own = sorted((each for each in answers if each.system in ("", system)), key=lambda each: parts.index(each.part))
    return outcome_of(own, check.combine, unknown)


def _under_general_assumptions(check: Check, evidence: Evidence) -> list[Answer]:
    """Repeat a claim about time on clusters that the paper did not have. This does not count, so it may fail."""
    try:
        return check.answers(evidence) if check.systems else []
    except (MissingRunsError, ValueError) as error:
        evidence.problems.append(f"left out the checks under other assumptions: {error}")
        return []


def _task(used: Sequence[Run]) -> str:
    """Describe the runs: "accuracy of mlp on digits; time modelled for ResNet-50 on V100"."""
    trained = dict.fromkeys(_trained(run) for run in used if not run.timing_only)
    clocks = dict.fromkeys(f"time modelled for {run.values.get('time_as_for')}" for run in used)
    return "; ".join([*(trained or ["nothing trained"]), *clocks]) if used else ""


def _trained(run: Run) -> str:
    values = run.values
    sizes = [part for part in str(values.get("settings")).split(", ") if part.startswith(("model.", "dataset."))]
    return ", ".join([whose_score(values.get("judged_by"), values.get("model"), values.get("dataset")), *sizes])


def _where(used: Sequence[Run], results_dirs: Sequence[Path]) -> str:
    """Count the runs in each folder: "62 runs from results/showcase"."""
    folders = {run.folder for run in used}
    counts = {place: sum(place / "runs" in folder.parents for folder in folders) for place in results_dirs}
    names = {place: "the distsgd package" if place == COME_ALONG else str(place) for place in results_dirs}
    return ", ".join(f"{count} runs from {names[place]}" for place, count in counts.items() if count)
