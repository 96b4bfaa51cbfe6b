"""The layout of a run's folder, results/runs/<experiment or algorithm>/<identity>/.

config.yaml, overrides.txt, environment.json   what was run, and on which machine
rank-00000.jsonl ..., evaluations.jsonl        appended row by row, one writer per file
log/           each rank's output, and the traceback of a failure
state.json     {"status": queued | running | finished | failed | interrupted, "reason", "updated"}
summary.json   appears by rename when, and only when, the run is finished

A row of rank-*.jsonl has clock, time_s, worker, step, epoch, samples, loss, lr (of the next step), compute_s, wait_s,
data_s and bytes_sent. Simulated workers share one file. These files may be deleted once the run has finished.

attempts.json lists the run's starts, with the pid of rank 0. When a run starts from scratch again, the old attempt
moves to .earlier/. Its command makes a run again if summary.json, config.yaml or evaluations.jsonl is missing, cut or
of another run.
"""

import json
import time
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from typing import Any

from distsgd.core.conf import names, secrets
from distsgd.core.conf.build import renamed
from distsgd.runner.errors import ConfigError, UnwritableError, require
from distsgd.runner.runs import configured
from distsgd.runner.runs.files import BLOCK, Row, read_json, unwritable, write_json, writing
from distsgd.runner.runs.permissions import refusal
from distsgd.runner.settings.identity import chosen, identity
from distsgd.runner.settings.schema import Config, Settings


class _Inside:
    """A path in a run's folder."""

    def __init__(self, name: str) -> None:
        self.name = name

    def __get__(self, run: "RunFolder", _: object) -> Path:
        return run.path / self.name


class RunFolder:
    """The paths of a run's files, with methods that read and write them."""

    config_file = _Inside("config.yaml")
    overrides_file = _Inside("overrides.txt")
    environment_file = _Inside("environment.json")
    state_file = _Inside("state.json")
    summary_file = _Inside("summary.json")
    evaluations_file = _Inside("evaluations.jsonl")
    evaluating_file = _Inside(".evaluating")  # exists during an evaluation, and holds its step
    attempts_file = _Inside("attempts.json")
    job_file = _Inside("job.json")
    log_folder = _Inside("log")
    why_events_file = _Inside("log/why-events.txt")  # of a simulation that has left the stacked engine

    def __init__(self, path: Path) -> None:
        self.path = path

    def rows_file(self, rank: int) -> Path:
        return self.path / f"rank-{rank:05d}.jsonl"

    def log_file(self, rank: int) -> Path:
        return self.log_folder / f"rank-{rank:05d}.log"

    def error_file(self, rank: int) -> Path:
        return self.log_folder / f"rank-{rank:05d}.error.json"

    def write_error(self, rank: int, text: str, traceback: str, *, by_method: bool = False) -> None:
        report = {"rank": rank, "time": time.time(), "error": secrets.removed(text)}
        report["traceback"] = secrets.removed(traceback)
        write_json(self.error_file(rank), report | ({"by_method_of": self.path.name} if by_method else {}))

    def raised(self) -> str | None:
        """Return the error with which the method's own computation has ended this run. It would do so again."""
        if self.status() != "failed":
            return None
        reports = (read_json(path) or {} for path in sorted(self.log_folder.glob("rank-*.error.json")))
        return next((str(each["error"]) for each in reports if each.get("by_method_of") == self.path.name), None)

    def tracker_file(self, name: str) -> Path:
        """Return the file that says how a tracker ended."""
        return self.log_folder / f"{name}.json"

    def state(self) -> Row:
        return read_json(self.state_file) or {}

    def summary(self) -> Row | None:
        return read_json(self.summary_file)

    def job(self) -> Row | None:
        return read_json(self.job_file)

    def config(self) -> Config:
        return Config(renamed(configured.whole(self.config_file), names.full))

    def overrides(self) -> list[str]:
        """Return the words of the run's command line. Raise OSError if the file is missing."""
        return self.overrides_file.read_text(encoding="utf-8", errors="surrogateescape").splitlines()

    def status(self) -> str | None:
        """Return the run's status, or None if the folder holds no run."""
        if self.summary_file.exists():
            return "finished"
        state = read_json(self.state_file)
        return None if state is None else str(state.get("status"))

    def write_state(self, status: str, reason: str | None = None, **more: Any) -> None:
        path, updated = self.state_file, datetime.now(UTC).isoformat(timespec="seconds")
        state = {"status": status, "reason": reason and secrets.removed(reason), "updated": updated, **more}
        try:
            write_json(path, state)
        except UnwritableError:
            if not path.exists():
                raise
            # A full disk has no room for another file, so overwrite the block that this one already has.
            text = json.dumps(state | {"reason": reason and state["reason"].partition("\n")[0][: BLOCK // 16]})
            with writing(path), path.open("r+", encoding="utf-8") as file:
                file.write(text + "\n")
                file.truncate()

    def rewrite_state(self, state: Row, status: str, reason: str | None, **new: Any) -> None:
        """Change the status and the reason, and keep the rest of `state` (job, nodes, restarts)."""
        outdated = ("status", "reason", "updated", "halted", "rank")
        self.write_state(status, reason, **{key: value for key, value in state.items() if key not in outdated}, **new)

    def set_aside(self) -> None:
        """Move an earlier attempt to ../.earlier/<identity>-<number>."""
        attic = self.path.parent / ".earlier"
        if why := refusal([attic]):
            raise ConfigError(self.path, ..., f"this earlier attempt cannot be set aside: {why}")
        attic.mkdir(exist_ok=True)
        places = (attic / f"{self.path.name}-{number}" for number in count(1))
        self.path.rename(next(place for place in places if not place.exists()))


def run_folder(config: Settings) -> Path:
    """Return the folder of the run with this resolved configuration."""
    name = identity(config)
    folders = [group / name for group in group_folders(config)]
    return next(filter(Path.exists, folders), folders[0])


def group_folders(config: Settings) -> list[Path]:
    """Return the folders that may hold a run. A new run goes into the first.

    Released versions filed a run of `algorithm._target_=...` under the option that the class replaced.
    """
    experiment = config.choices.get("experiment")
    groups = [experiment] if experiment else [chosen(config, "algorithm"), config.choices["algorithm"]]
    return [Path(config.results_dir).expanduser() / "runs" / str(group) for group in dict.fromkeys(groups)]


def check_writable(results_dir: str) -> None:
    """Create `results_dir`, and refuse it if it cannot be written."""
    require(results_dir, "results_dir", "", "is empty", "name a folder, or . for this one")
    if any("\ud800" <= character <= "\udfff" for character in results_dir):  # bytes that could not be decoded
        raise ConfigError("results_dir", results_dir, "is not valid in this terminal's encoding", "rename the folder")
    folder = Path(results_dir).expanduser() / "runs"
    try:
        folder.mkdir(parents=True, exist_ok=True)
        if failure := unwritable(folder):
            raise failure
    except OSError as error:
        problem = f"cannot be written ({error.strerror})"
        raise ConfigError("results_dir", results_dir, problem, "choose another") from error
