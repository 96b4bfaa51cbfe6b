"""A SLURM task of a run with `failures.collective=continue`. It keeps one worker alive, and records the run's state.

No task is special, because any may die. Each writes what it knows: that the run is running, finished or failed. The
last one to leave after a signal writes that the run is queued.
"""

import contextlib
import os
import signal
import sys
import time
from multiprocessing import resource_tracker
from pathlib import Path

from distsgd.core.elastic.rendezvous import NO_VIEW, Rendezvous
from distsgd.runner.errors import HaltedError, InterruptedRunError, QueueError, RunFailedError
from distsgd.runner.launchers import job_record, local, queue
from distsgd.runner.launchers.slurm_environment import AGAIN, UNNEEDED, UNTIL_KILLED_S, attempt, job_id
from distsgd.runner.launchers.supervisor import given_up, may_train_on, supervise
from distsgd.runner.machine import locks
from distsgd.runner.machine.halting import SIGNALS
from distsgd.runner.runs import checkpoints, tracking
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.runs.run import ACTIVE

STOPS = (signal.SIGUSR1, signal.SIGUSR2, signal.SIGTERM)
LOOK_S = 1.0  # how often a task reads the run's state
PATIENCE = 0.8  # after this share of launcher.signal_delay_s, a worker is killed so that its job can be requeued
LEAST_PATIENCE_S = 10.0


class _TooLateError(Exception):
    """The time limit is near, and the worker has not left."""


class Keeper:
    """Looks after the worker `rank`. If it `is_independent`, the job has no other workers."""

    def __init__(self, run: RunFolder, rank: int, local_rank: int, *, is_independent: bool) -> None:
        self.run, self.rank, self.local_rank, self.is_independent = run, rank, local_rank, is_independent
        self.config, self.board = run.config(), Rendezvous(run.path)
        self.first_checkpoint = checkpoints.newest(run.path)
        self.looked_s = self.calm_s = time.monotonic()  # `calm_s` is the last moment without a signal
        self.is_dismissed, self.view = False, NO_VIEW  # the last view before the end

    def serve(self) -> None:
        """Train until the run is over or SLURM wants the node back. Raise SystemExit unless the job did its part."""
        if not self._is_over():
            self._start_fork_server()
            self._write("running")
            if attempt()["restarts"] and not self.is_independent:
                self._retire_team()
            self._train()
        if SIGNALS.number is not None and not self._is_over():
            self._give_way(SIGNALS.number)
        if self._is_replaced():
            print("distsgd: the worker was submitted again as another job, so this job ends", file=sys.stderr)
        elif self._is_over():
            self._close()

    def _start_fork_server(self) -> None:
        """SLURM signals every process of a task. The server must survive that, and a new worker must not miss it."""
        resource_tracker.ensure_running()  # first, because it unblocks SIGTERM
        SIGNALS.watch(*STOPS)
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOPS)
        local.warm_up([self.config])
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _retire_team(self) -> None:
        """Move the last attempt's team away, so that all workers resume together. Only the first task succeeds."""
        retired = self.run.log_folder / f"team-{job_id()}-{attempt()['restarts']}"
        if self.first_checkpoint:  # otherwise the workers would silently start from step 0
            with contextlib.suppress(OSError):
                self.board.path.rename(retired)
        (retired / "retired").mkdir(parents=True, exist_ok=True)  # nothing can be renamed to a folder that is not empty

    def _train(self) -> None:
        try:
            while not self._is_over() and SIGNALS.number is None:
                with contextlib.suppress(InterruptedRunError):  # a signal to the worker alone counts as a failure
                    supervise(self.run.path, [self.rank], None, STOPS, self._must_stop, self.local_rank)
        except _TooLateError:
            print(f"distsgd: worker {self.rank} did not stop before the time limit, and was killed", file=sys.stderr)
        except RunFailedError as error:
            if not self._is_over() and may_train_on(self.board):
                sys.exit(f"distsgd: {given_up(self.rank, error)}")
            if not self._is_over():  # keep the first failure
                self._write("failed", str(error), rank=error.rank)

    def _must_stop(self) -> int | None:
        """Return the signal to send to the worker, if it has to leave."""
        now_s = time.monotonic()
        if SIGNALS.number is None:
            self.calm_s = now_s
        if now_s - self.looked_s >= LOOK_S:
            view = self.view
            with contextlib.suppress(OSError):
                view = self.board.newest(view)
            self.looked_s, self.is_dismissed = now_s, self._is_over()
            if not self.is_dismissed and SIGNALS.number is None:
                self.view = view
                if self.run.status() == "queued":
                    self._write("running")  # the last member left while this worker was starting
            if self._is_too_late(now_s - self.calm_s):
                raise _TooLateError
        return SIGNALS.number or (signal.SIGUSR2 if self.is_dismissed else None)

    def _is_too_late(self, waited_s: float) -> bool:
        """Return whether to give up on the worker. One that has the only copy of the progress gets all the time."""
        patience_s = max(LEAST_PATIENCE_S, PATIENCE * self.config.launcher["signal_delay_s"])
        if SIGNALS.number == signal.SIGTERM or waited_s < patience_s:
            return False
        return bool({*self.board.present()} - {self.rank}) or checkpoints.newest(self.run.path) != self.first_checkpoint

    def _give_way(self, number: int) -> None:
        """At the time limit, ask to be requeued. After SIGTERM, wait for SLURM's decision."""
        time_limit, requeue = number != signal.SIGTERM, self.config.launcher["requeue"]
        is_last = not self.board.present() and self.run.status() in ACTIVE  # a cancelled run is not active
        if is_last:
            halted = str(HaltedError((checkpoints.newest(self.run.path) or {"step": 0})["step"], number))
            if time_limit and not requeue:
                self._write("interrupted", f"{halted}, and launcher.requeue=false", halted=halted)
            else:
                self._write("queued", f"{halted}; resumes when SLURM restarts it", halted=halted)
        if not time_limit:
            deadline_s = time.monotonic() + UNTIL_KILLED_S
            while time.monotonic() < deadline_s and not self._is_over():
                time.sleep(LOOK_S)
            if requeue and self.is_independent and self.run.status() in ACTIVE:  # the signal did not come from SLURM
                Path(os.environ[AGAIN]).touch()
        elif requeue:
            Path(os.environ[AGAIN]).touch()
            if is_last and self._end_job_without_script(requeue=True):
                Path(os.environ[AGAIN]).unlink(missing_ok=True)
        else:
            if is_last:
                self._end_job_without_script()
            sys.exit(1)

    def _end_job_without_script(self, *, requeue: bool = False) -> bool:
        """Cancel or requeue the job if its batch script may be dead, and return whether that was done.

        The script runs on the node of worker 0. Without it, SLURM would keep the other nodes until the time limit.
        """
        if self.is_independent or self.view is NO_VIEW or 0 in self.view.members:
            return False
        with contextlib.suppress(QueueError):
            if requeue:
                queue.requeue(job_id())
            else:
                queue.cancel([job_id()])
            return True
        return False

    def _close(self) -> None:
        """The run has finished or failed. Tell the batch script that no job of it has to start again."""
        Path(os.environ[AGAIN]).unlink(missing_ok=True)
        if self.is_independent:
            here = (None, os.environ.get("SLURM_CLUSTER_NAME"))
            ids = [part["job"] for part in job_record.parts(self.run.job() or {}) if part.get("cluster") in here]
            Path(os.environ[UNNEEDED]).write_text(" ".join(ids), encoding="utf-8")
        if not self.run.summary_file.exists():
            self._end_job_without_script()
            sys.exit(1)
        self._write("finished")
        if self.config.trackers:
            with locks.lock(self.run.path) as is_first:
                if not is_first:
                    return
                tracking.catch_up(self.config, self.run.path)
        self._end_job_without_script()

    def _is_over(self) -> bool:
        """Return whether the run has no more use for this job. A single job that is requeued by hand tries again."""
        state = self.run.state()
        is_this_attempt = self.is_independent or state.get("restarts") == attempt()["restarts"]
        has_failed = state.get("status") == "failed" and is_this_attempt
        return has_failed or self.run.summary_file.exists() or self._is_replaced()

    def _is_replaced(self) -> bool:
        """Return whether job.json names another job. It names none until sbatch has answered."""
        job = job_record.of_worker(self.run.job() or {}, self.rank)
        return job is not None and job["job"] != job_id()

    def _write(self, status: str, reason: str | None = None, **more: object) -> None:
        about: Row = attempt()
        if self.is_independent:  # the other workers have other jobs and nodes
            about = {"restarts": max(about["restarts"], self.run.state().get("restarts") or 0)}
        self.run.write_state(status, reason, **about, **more)
