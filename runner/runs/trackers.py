"""TensorBoard, Weights & Biases and Trackio behind one interface.

These classes set environment variables, so only the process of `tracker_process.py` creates them. They stay offline
unless the user's own variables, such as WANDB_MODE, ask for a server.

The project is called distsgd, or after the experiment, unless a variable such as WANDB_PROJECT names another. A resumed
run replaces its curves. It appears as a second run if they were uploaded, or if Trackio writes to a network disk.
Repeating a command with a tracker adds it to the finished runs, except on SLURM.
"""

import os
import re
import shutil
import time
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from distsgd.runner.runs.files import Row
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.identity import flat, method_name
from distsgd.runner.settings.schema import Config

AXES = ("step", "epoch", "samples", "time_s")
OF_ANOTHER_RUN = re.compile(
    r"WANDB_(SERVICE|RUN_ID|RESUME|(RESUME|FORK)_FROM|SWEEP_\w+|LAUNCH(_\w+)?|CONFIG(_\d+)?|ARTIFACTS)"
)
"""The variables of the calling script's own wandb run. Those of a sweep or of W&B Launch would replace our settings."""


class Tracker(Protocol):
    """A copy of one run's curves. Creating it replaces the copy of an earlier attempt."""

    def log(self, position: Row, values: Row) -> None:
        """Add a point to each curve in `values`. `position` holds the AXES. An evaluation may follow later steps."""

    def close(self, summary: Row | None) -> None:
        """Write everything out. `summary` is None if the run has not finished."""


class TensorBoard:
    """Writes <run>/tensorboard. The "relative" axis shows the run's training time, real or virtual."""

    def __init__(self, run: RunFolder) -> None:
        from tensorboard.summary.writer.event_file_writer import EventFileWriter

        for earlier in run.path.glob("tensorboard/events.out.tfevents.*"):
            earlier.unlink()
        self.writer, self.start_s = EventFileWriter(str(run.path / "tensorboard"), flush_secs=5), time.time()

    def log(self, position: Row, values: Row) -> None:
        from tensorboard.compat.proto.event_pb2 import Event

        scalars = {"value": [{"tag": name, "simple_value": value} for name, value in values.items()]}
        wall_time = self.start_s + position["time_s"]
        self.writer.add_event(Event(wall_time=wall_time, step=position["step"], summary=scalars))

    def close(self, summary: Row | None) -> None:
        self.writer.close()


class Wandb:
    """Writes <run>/wandb/offline-run-*, which `wandb sync` uploads."""

    def __init__(self, run: RunFolder) -> None:
        config = run.config()
        _set_defaults(WANDB_MODE="offline", WANDB_ERROR_REPORTING="false", WANDB_PROJECT=_project(config))
        _set_defaults(WANDB_RUN_GROUP=method_name(config)[:128], WANDB_CACHE_DIR=str(run.path / "wandb" / "cache"))
        for inherited in [*filter(OF_ANOTHER_RUN.fullmatch, os.environ)]:
            del os.environ[inherited]
        import wandb

        for earlier in run.path.glob("wandb/offline-run-*"):
            shutil.rmtree(earlier)
        # These would describe the tracker's process, not the training.
        settings = wandb.Settings(console="off", x_disable_stats=True, x_disable_meta=True, x_disable_machine_info=True)
        self.run = wandb.init(dir=run.path, name=_name(run, config), config=dict(config), settings=settings)
        self.run.define_metric("*", step_metric="step")  # wandb's built-in step would drop late evaluations

    def log(self, position: Row, values: Row) -> None:
        self.run.log(position | values)

    def close(self, summary: Row | None) -> None:
        self.run.summary.update(summary or {})
        self.run.finish(exit_code=0 if summary else 1)


class Trackio:
    """Writes <results_dir>/trackio. Runs share this folder, because a dashboard reads only one."""

    def __init__(self, run: RunFolder) -> None:
        config = run.config()
        above = (folder.parent for folder in run.path.parents if folder.name == "runs")  # the results may have moved
        folder = next(above, Path(config.results_dir).expanduser().absolute()) / "trackio"
        _set_defaults(TRACKIO_DIR=str(folder), HF_HUB_DISABLE_TELEMETRY="1")
        _set_defaults(TRACKIO_RECORD_PROVENANCE="0", TRACKIO_LOGBOOK_AUTONOTE="0")
        import trackio

        self.problems: list[str] = []  # trackio only warns when it cannot write
        warnings.simplefilter("ignore")
        warnings.filterwarnings("default", "trackio.* failed|could not flush")
        warnings.showwarning = lambda message, *_, **__: self.problems.append(str(message))
        project, name = _project(config), _name(run, config)
        if trackio.utils.get_storage_mode() == "sqlite":  # on a network disk, only the dashboard may write the database
            trackio.sqlite_storage.SQLiteStorage.delete_run(project, name)
        self.run = trackio.init(
            project, name, group=method_name(config), config=dict(flat(config)), auto_log_cpu=False, auto_log_gpu=False
        )

    def log(self, position: Row, values: Row) -> None:
        point = position | values
        step = point.pop("step")
        self.run.log(point, step=step)

    def close(self, summary: Row | None) -> None:
        self.run.finish()
        if self.problems:
            raise RuntimeError(self.problems[0])


TRACKERS: dict[str, Callable[[RunFolder], Tracker]] = {"tensorboard": TensorBoard, "wandb": Wandb, "trackio": Trackio}
"""Each name is also that of the tracker's package and of its extra."""


def _set_defaults(**variables: str) -> None:
    os.environ.update({name: value for name, value in variables.items() if not os.environ.get(name)})


def _project(config: Config) -> str:
    return (config.choices.get("experiment") or "distsgd").replace("/", "-")


def _name(run: RunFolder, config: Config) -> str:
    return f"{method_name(config)} nodes={config.nodes} seed={config.seed} {run.path.name}"
