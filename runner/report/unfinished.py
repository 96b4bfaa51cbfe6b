"""Stand-ins for the results that a report lacks, so that each gets a row that says why."""

import contextlib
import textwrap
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

from distsgd.core.conf.build import dotted
from distsgd.runner.runs import configured
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.finding import is_trial
from distsgd.runner.runs.folder import RunFolder, run_folder
from distsgd.runner.runs.order import Key, shorten
from distsgd.runner.runs.run import ACTIVE, COUNTS, Run
from distsgd.runner.settings.config import RATES, TUNE
from distsgd.runner.settings.identity import IN_VARIANT, PROVENANCE, variant
from distsgd.runner.settings.schema import Config, TuningSchema
from distsgd.runner.settings.setting import Setting

NOT_STARTED = "not started"
_NOT_TUNED = "not tuned"
_STATUSES = {"corrupt": "damaged", "unknown": "being prepared", "foreign": NOT_STARTED}
_SETUP = (
    *("experiment", "algorithm", "variant", "topology", "dataset", "model", "problem", "optimizer", "schedule"),
    *("sampling", "launcher", "clock", "cluster", "cost", "failures", "time_as_for", "epochs"),
    *(key for key in (*COUNTS, *PROVENANCE) if key not in ("seed", "split_fingerprint")),
)
_DESCRIBED = (*_SETUP, "seed", "split_fingerprint", "settings", "data", "device", "backend", "judged_by")
_OF_SEARCHES = ("tuning.", *(f"evaluation.{key}=" for key in ("own", "stop_at", "stop_diverged", "validation")))
_LONGEST_REASON = 100


@dataclass(frozen=True)
class StandIn(Run):
    """A run without a result. Its `values` are the settings that its summary would have."""

    config: Config = field(default_factory=Config)
    known: Row = field(default_factory=dict)

    @cached_property
    def values(self) -> Row:
        return Run(self.folder, self.group, self.status, summary=self.known).values

    @cached_property
    def settings(self) -> Row:
        """Leave out what is not known yet. If the run is not tuned, its folder is that of a trial."""
        stored = {} if self.status == _NOT_TUNED else Run(self.folder, self.group, self.status).settings
        known = {key: value for key, value in self.known.items() if key in stored or key == "lr"}
        return {key: value for key, value in (stored | known).items() if known.get(key, ...) is not None}

    @property
    def _keys(self) -> Collection[str]:
        return dotted(self.config)

    @cached_property
    def _method(self) -> Row:
        return self.config.get("algorithm") or {}


def stand_in(run: Run, config: Config | None = None) -> Run:
    """Return the stand-in for an unfinished run, or the run itself if it has finished or its settings are unknown."""
    if run.summary is not None or isinstance(run, StandIn) or (config is None and run.status == "foreign"):
        return run
    try:
        config = config or configured.read_only(RunFolder(run.folder).config_file)
        known = _described(config)
    except ValueError, TypeError, AttributeError:
        return run
    status = _STATUSES.get(run.status, run.status)
    return StandIn(run.folder, run.group, status, run.state, config=config, known=known) if known["algorithm"] else run


def _described(config: Config) -> Row:
    found = configured.summarised(config)
    known = {key: found.get(key) for key in (*_DESCRIBED, "evaluated_model")} | {"diverged_at": None}
    known["lr"] = (config.get("optimizer") or {}).get("lr")
    known["precision"] = None if config.get("precision") == "auto" else config.get("precision", "float32")
    with contextlib.suppress(LookupError, TypeError, AttributeError):
        known["global_batch_size"] = config.global_batch_size
    tuning = config.get("tuning") or {}
    return known | ({"trial": True} if tuning.get("trial") else {"tuned": tuning.get("key")})


def completed(rows: Sequence[Row]) -> list[Row]:
    """Give the stand-ins what a run learns only when it starts, from finished runs on the same device or model."""
    finished = [row for row in rows if row["run"].summary is not None]
    sources = {"gpu": "device", "precision": "device", "batch_norm": "model"}
    usual = {(key, row.get(source)): row.get(key) for key, source in sources.items() for row in finished}

    def borrowed(row: Row) -> Row:
        return {key: row.get(key) or usual.get((key, row.get(source))) for key, source in sources.items()}

    return [row | borrowed(row) if isinstance(row["run"], StandIn) else row for row in rows]


def with_stand_ins(runs: Iterable[Run]) -> list[Run]:
    """Replace the unfinished runs by their stand-ins, and add one for each search that has no final run."""
    runs = [*map(stand_in, runs)]
    finals = [run for run in runs if run.values.get("tuned")]
    ended = {*map(search_of, finals)}
    open_ones = [trials for search, trials in searches(runs).items() if search not in ended]
    return [*runs, *filter(None, (_of_trials(trials, finals) for trials in open_ones))]


def of_searches(configs: Iterable[Config], runs: Iterable[Run]) -> list[Run]:
    """Return the stand-ins for final runs whose searches have chosen nothing. `runs` include the trials."""
    trials = searches(map(stand_in, runs))
    finals = [stand_in(Run(run_folder(config), "", "foreign"), config) for config in configs]
    return [_untuned(run, run.known, trials.get(search_of(run), [])) for run in finals if isinstance(run, StandIn)]


def searches(runs: Iterable[Run]) -> dict[Key, list[Run]]:
    """Return the trials among these runs, by their `search_of`."""
    trials: dict[Key, list[Run]] = {}
    for run in filter(is_trial, runs):
        trials.setdefault(search_of(run), []).append(run)
    return trials


def search_of(run: Run) -> Key:
    """Return what the trials of a search have in common with its final runs."""
    setup = [key for key in _SETUP if key != "epochs" or not _counts_steps(run)]
    values = run.values | {"variant": ", ".join(sorted(_untuned_in(run, "variant")))}
    return *map(values.get, setup), *sorted(_other_settings(run)), *_searched(run)


def _searched(run: Run) -> list[str]:
    """Return the keys of the search that a trial or a final run belongs to."""
    key = run.values.get("tuned") or run.settings.get("tuning.key") or RATES[1]
    return TuningSchema(key=key).keys


def _untuned_in(run: Run, listing: str) -> list[str]:
    """Return the parts of a run's `variant` or `settings` that its search does not choose."""
    names = {key.removeprefix("algorithm.") for key in _searched(run)}
    names |= {*RATES} if names & {*RATES} else set()
    return [part for part in (run.values.get(listing) or "").split(", ") if Setting.of(part).key not in {"", *names}]


def _counts_steps(run: Run) -> bool:
    """Return whether its epochs follow from its steps. A trial then has more, because it holds samples out."""
    return any(part.startswith(("steps=", "tokens=")) for part in _other_settings(run))


def _other_settings(run: Run) -> list[str]:
    return [part for part in _untuned_in(run, "settings") if not part.startswith(_OF_SEARCHES)]


def _of_trials(trials: Sequence[Run], finals: Sequence[Run]) -> Run | None:
    """Describe the missing final runs. Trials do not record the settings of their search, so take those of another."""
    run = stand_in(replace(trials[0], summary=None))
    if not isinstance(run, StandIn):
        return None
    keys = _searched(trials[0])
    key = "+".join(keys)
    others = [part for final in finals[:1] for part in final.values["settings"].split(", ")]
    settings = [*_other_settings(run), *(part for part in others if part.startswith(_OF_SEARCHES))]
    settings += [f"{each}={TUNE}" for each in keys if not each.startswith(IN_VARIANT)]
    known = run.known | {"settings": ", ".join(settings), "trial": None, "tuned": key, "seed": None}
    known["variant"] = variant(Config(run.config | {"tuning": {"key": key}}))
    if _counts_steps(run):
        same_length = (each for each in finals if _other_settings(each) == _other_settings(run))
        known["epochs"] = next((each.values["epochs"] for each in same_length), known["epochs"])
    return _untuned(run, known, trials)


def _untuned(run: StandIn, known: Row, trials: Sequence[Run]) -> Run:
    endings = {*map(status_of, trials)}
    has_rate = _searched(run)[0] in RATES
    if endings and endings <= {"diverged", "failed"}:
        cause = next(filter(None, (reason_of(trial) for trial in trials if trial.summary is None)), "")
        reason = f"every {'rate' if has_rate else 'value'} {' or '.join(sorted(endings))}" + (
            f" ({cause})" if cause else ""
        )
    else:
        reason = "its search is running" if endings & {*ACTIVE} else "its search has not finished"
    return replace(run, status=_NOT_TUNED, state={"reason": reason}, known=known | ({"lr": None} if has_rate else {}))


def status_of(run: Run) -> str:
    """Return a run's status. That of a finished run without a score is "diverged"."""
    return "diverged" if run.values.get("diverged_at") is not None else _STATUSES.get(run.status, run.status)


def reason_of(run: Run) -> str:
    """Return why a run has no score, as far as its status does not say it."""
    if run.values.get("diverged_at") is not None:
        return f"diverged at step {run.values['diverged_at']}"
    return (str(run.state.get("reason") or "").strip().splitlines() or [""])[0]


def why(runs: Sequence[Run]) -> str:
    """Say which of the seeds of one mean have no score, and why: "1 of 3 failed: out of memory". "" if all have one."""
    parts = []
    for status in dict.fromkeys(map(status_of, runs)):
        own = [run for run in runs if status_of(run) == status]
        cause = "" if status == "diverged" else textwrap.shorten(reason_of(own[0]), _LONGEST_REASON, placeholder="...")
        if status != "finished":
            count = f"{len(own)} of {len(runs)} " if len(own) < len(runs) else ""
            parts.append(count + status + (f": {cause}" if cause else ""))
    return "; ".join(parts)


def left_out(runs: Iterable[Run]) -> str | None:
    """Return a note that counts and names the unfinished runs, or None if all have finished."""
    lacking = [run for run in runs if run.summary is None and run.status != "foreign"]
    parts = []
    for status, count in sorted(Counter(map(status_of, lacking)).items()):
        methods = {run.values["method"] for run in lacking if status_of(run) == status}
        parts.append(f"{count} {status}" + (f" ({names})" if (names := shorten(sorted(methods - {"?"}), 4)) else ""))
    return f"Left out: {', '.join(parts)}." if parts else None
