"""Runs in every task of a SLURM job: finds the task's rank, trains, and reacts to SLURM's signals.

SLURM sends `launcher.signal` shortly before the time limit, and SIGTERM when it preempts, requeues or cancels a job.
The run then saves a checkpoint and stops. At the time limit it asks to be requeued; after SIGTERM, SLURM decides.
"""

import os
import platform
import signal
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from distsgd.core.open_files import allow_many
from distsgd.runner.errors import HaltedError
from distsgd.runner.launchers import rendezvous
from distsgd.runner.launchers.slurm_environment import AGAIN, UNTIL_KILLED_S, attempt, job_id
from distsgd.runner.machine.halting import SIGNALS
from distsgd.runner.machine.memory import kept_until_exit
from distsgd.runner.runs import checkpoints
from distsgd.runner.runs.files import write_json
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.settings.schema import Config

FIRST_PORT, PORTS = 20_000, 12_000  # the ids of jobs on one node differ by much less than PORTS
ATTEMPT = ".json"  # after the path in AGAIN: the file that describes the attempt for after_kill.py


def rank_at(config: Config, node: int, local: int) -> int | None:
    """Return a task's rank from its SLURM_NODEID and SLURM_LOCALID, or None for an idle task.

    Training processes come first, node by node. The servers follow, and run on node 0 or on an extra last node.
    """
    if node < config.nodes and local < config.gpus_per_node:
        return node * config.gpus_per_node + local
    beside = config.server.placement == "beside_0"
    server_node, server = (0, local - config.gpus_per_node) if beside else (config.nodes, local)
    return config.ranks + server if node == server_node and 0 <= server < config.servers else None


class SlurmTask:
    """The object that submitit calls in every task. Queued jobs hold it as a pickle, so its names must not change."""

    def __init__(self, folder: str, path: Sequence[str] = ()) -> None:
        self.folder, self.path = folder, list(path)  # the run's absolute folder, and the submitter's sys.path

    def __call__(self) -> None:
        for number in (signal.SIGUSR1, signal.SIGUSR2):  # submitit's own handler would end the job
            signal.signal(number, signal.SIG_IGN)
        sys.path += [entry for entry in self.path if entry not in sys.path]
        self._serve(RunFolder(Path(self.folder)))

    def _serve(self, run: RunFolder) -> None:
        if run.summary_file.exists():  # the job was requeued after the run had finished
            return
        job = run.job()  # not written yet if the job starts at once
        if job is not None and job["job"] != job_id():
            print(f"distsgd: the run was submitted again as job {job['job']}, so this job ends", file=sys.stderr)
            return
        allow_many()
        config = run.config()
        # Watch before importing torch, which takes seconds: a signal may arrive as soon as the job starts.
        SIGNALS.watch(signal.Signals[f"SIG{config.launcher.get('signal', 'USR2')}"], signal.SIGTERM)
        local_rank = int(os.environ["SLURM_LOCALID"])
        if (rank := rank_at(config, int(os.environ["SLURM_NODEID"]), local_rank)) is None:
            return
        _join(run.path, config, rank, local_rank)
        if rank == 0:
            run.write_state("running", **attempt())
            _describe_attempt(run.path)

        with kept_until_exit():
            from distsgd.runner.launchers.process import main_rank

        if (halted := main_rank(self.folder, stops=())) is not None:
            _give_way(run.path, rank, halted, requeue=bool(config.launcher["requeue"]))
        if rank == 0:
            run.write_state("finished", **attempt())


class WorkerTask(SlurmTask):
    """A task of a run with failures.collective=continue. With launcher.independent, `worker` is its rank."""

    def __init__(self, folder: str, path: Sequence[str] = (), worker: int | None = None) -> None:
        super().__init__(folder, path)
        self.worker = worker

    def _serve(self, run: RunFolder) -> None:
        from distsgd.runner.launchers.slurm_worker import Keeper  # late, because `experiments status` imports this file

        rank = int(os.environ["SLURM_PROCID"]) if self.worker is None else self.worker
        Keeper(run, rank, int(os.environ["SLURM_LOCALID"]), is_independent=self.worker is not None).serve()


def _describe_attempt(folder: Path) -> None:
    step = max(checkpoints.steps(folder), default=0)
    write_json(Path(os.environ[AGAIN] + ATTEMPT), {"folder": str(folder), "step": step, "time": time.time()})


def _give_way(folder: Path, rank: int, halted: HaltedError, *, requeue: bool) -> None:
    """Exit after the checkpoint is saved, without joining threads that still wait for messages."""
    run, time_limit = RunFolder(folder), halted.signal != signal.SIGTERM
    if rank == 0 and run.state().get("status") == "running":  # otherwise the user has cancelled the run
        if time_limit and not requeue:
            run.write_state("interrupted", f"{halted}, and launcher.requeue=false", halted=str(halted), **attempt())
        else:
            run.write_state("queued", f"{halted}; resumes when SLURM restarts it", halted=str(halted), **attempt())
            if time_limit:
                Path(os.environ[AGAIN]).touch()  # the batch script requeues, because a container has no scontrol
    if not time_limit:
        time.sleep(UNTIL_KILLED_S)
    sys.stdout.flush()
    os._exit(0 if requeue else 1)  # after status 0, srun lets the other tasks finish


def not_again(job: str, why: str) -> str:
    return f"job {job} could not be requeued ({why}); `experiments resubmit` resumes the run"


def port(job: int) -> int:
    """Return the rendezvous port for a SLURM_JOB_ID. Setting MASTER_PORT in launcher.setup overrides it.

    Submitit draws from 20000 to 60000, but Linux gives the ports from 32768 on to outgoing connections.
    """
    return FIRST_PORT + job % PORTS


def _join(folder: Path, config: Config, rank: int, local_rank: int) -> None:
    """Set the environment variables from which torch reads this process's rank and the address of rank 0."""
    step = attempt() | {"step": os.environ.get("SLURM_STEP_ID")}
    if not os.environ.get("MASTER_ADDR"):  # the batch script has unset it, so it is there only if the user exports it
        if rank == 0:  # with a topology plugin, rank 0 need not run on the first node of SLURM's list
            rendezvous.publish_address(folder, step, [os.environ.get("SLURMD_NODENAME", ""), platform.node()])
        os.environ["MASTER_ADDR"] = rendezvous.wait_for_address(folder, step, config)
    os.environ.setdefault("MASTER_PORT", str(port(int(os.environ["SLURM_JOB_ID"]))))
    os.environ["RANK"], os.environ["WORLD_SIZE"] = str(rank), str(config.processes)
    os.environ["LOCAL_RANK"], os.environ["LOCAL_WORLD_SIZE"] = str(local_rank), str(config.gpus_per_node)
