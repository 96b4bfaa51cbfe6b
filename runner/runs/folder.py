"""A run's folder: what stands in it, how it is written, how it is read back.

    results/runs/<experiment or algorithm>/<identity>/
      config.yaml  overrides.txt  environment.json
      rank-00000.jsonl ...   evaluations.jsonl     appended row by row, one writer per file
      log/                   each rank's output; traceback of a failure
      state.json             {"status": queued | running | finished | failed | interrupted, "reason", "updated"}
      summary.json           appears by rename when, and only when, the run is finished

Nothing here imports torch.
"""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from omegaconf import OmegaConf

from distsgd.runner import names
from distsgd.runner.build import renamed
from distsgd.runner.errors import ConfigError, UnwritableError
from distsgd.runner.identity import chosen, identity
from distsgd.runner.runs.files import BLOCK, Row, read_json, unwritable, write_json, writing
from distsgd.runner.runs.permissions import exists, refusal
from distsgd.runner.schema import Config, Settings


class _Inside:
    """A path in a run's folder."""

    def __init__(self, name: str) -> None:
        self.name = name

    def __get__(self, run: RunFolder, _: object) -> Path:
        return run.path / self.name


class RunFolder:
    """Knows where everything of a run lies, and what its files say."""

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

    def __init__(self, path: Path) -> None:
        self.path = path

    def rows_file(self, rank: int) -> Path:
        """What a process has recorded."""
        return self.path / f"rank-{rank:05d}.jsonl"

    def log_file(self, rank: int) -> Path:
        """What a process has printed."""
        return self.log_folder / f"rank-{rank:05d}.log"

    def error_file(self, rank: int) -> Path:
        """Why a process has failed."""
        return self.log_folder / f"rank-{rank:05d}.error.json"

    def state(self) -> Row:
        """What state.json says: the status, the reason and when; nothing where there is none."""
        return read_json(self.state_file) or {}

    def summary(self) -> Row | None:
        """What came out; None unless it has finished."""
        return read_json(self.summary_file)

    def job(self) -> Row | None:
        """The run's job of SLURM; None where it has none."""
        return read_json(self.job_file)

    def config(self) -> Config:
        """Its frozen configuration."""
        container = OmegaConf.to_container(OmegaConf.load(self.config_file))
        assert isinstance(container, dict)
        return Config({str(key): renamed(value, names.full) for key, value in container.items()})

    def overrides(self) -> list[str]:
        """What was typed for it; what the file system has for names that are no text is read as such.

        Raises:
            OSError: there is no such file.
        """
        return self.overrides_file.read_text(encoding="utf-8", errors="surrogateescape").splitlines()

    def status(self) -> str | None:
        """None where there is no run."""
        if exists(self.summary_file):
            return "finished"
        state = read_json(self.state_file)
        return None if state is None else str(state.get("status"))

    def write_state(self, status: str, reason: str | None = None, **more: Any) -> None:
        path, updated = self.state_file, datetime.now(UTC).isoformat(timespec="seconds")
        state = {"status": status, "reason": reason, "updated": updated, **more}
        try:
            write_json(path, state)
        except UnwritableError:
            if not path.exists():
                raise
            # A full disk has no room for another file, but this one has a block of its own.
            text = json.dumps(state | {"reason": reason and reason.partition("\n")[0][: BLOCK // 16]})
            with writing(path), path.open("r+", encoding="utf-8") as file:
                file.write(text + "\n")
                file.truncate()

    def rewrite_state(self, state: Row, status: str, reason: str | None, **new: Any) -> None:
        """Another status and reason in place of those of `state`; what else that says (job, nodes, restarts) stays."""
        about_it = ("status", "reason", "updated", "halted", "rank")
        self.write_state(status, reason, **{key: value for key, value in state.items() if key not in about_it}, **new)

    def set_aside(self) -> None:
        """Move an earlier attempt out of the way, losing nothing: to .earlier/<identity>-<k> beside it."""
        attic = self.path.parent / ".earlier"
        if why := refusal([attic]):
            raise ConfigError(f"the earlier attempt in {self.path} cannot be set aside: {why}")
        attic.mkdir(exist_ok=True)
        k = 1
        while (attic / f"{self.path.name}-{k}").exists():
            k += 1
        self.path.rename(attic / f"{self.path.name}-{k}")


def run_folder(config: Settings) -> Path:
    """Where the run of this resolved configuration lives."""
    config = Settings.of(config)
    name = identity(config)
    folders = [group / name for group in group_folders(config)]
    return next(filter(exists, folders), folders[0])


def group_folders(config: Settings) -> list[Path]:
    """The folders that may hold a run; a new run goes into the first.

    Released versions filed a run of `algorithm._target_=...` under the option that the class replaced.
    """
    choices, runs = config["choices"], Path(config["results_dir"]).expanduser() / "runs"
    groups = (
        [choices["experiment"]] if choices.get("experiment") else [chosen(config, "algorithm"), choices["algorithm"]]
    )
    return [runs / str(group) for group in dict.fromkeys(groups)]


def check_writable(results_dir: str) -> None:
    """Make `results_dir` and write to it.

    Raises:
        ConfigError: it is empty, no text, or cannot be written.
    """
    if not results_dir:
        raise ConfigError("results_dir=: is empty; name a folder, or . for this one")
    if any("\ud800" <= character <= "\udfff" for character in results_dir):  # bytes that could not be decoded
        raise ConfigError(
            f"results_dir={results_dir}: has characters that are none in this terminal's encoding; rename the folder, "
            "or choose another"
        )
    folder = Path(results_dir).expanduser() / "runs"
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ConfigError(f"results_dir={results_dir}: cannot be written ({error.strerror}); choose another") from error
    if (full := unwritable(folder)) is not None:
        raise ConfigError(f"results_dir={results_dir}: cannot be written ({full.strerror}); choose another") from full
