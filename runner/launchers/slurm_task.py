"""What a task of a SLURM job does: find its place among the others, be one process of the run, and obey the scheduler.

Its job may end before the run does. SLURM says so first, by a signal to all tasks: the one that the job asked for, when
its time is nearly over, and TERM when it is preempted, requeued or cancelled. The run then makes a checkpoint and
stops. After the first it has itself put back into the queue; after TERM that is for SLURM to do, or not.

The batch script does that for it: the tasks may be in a container, where there is no scontrol. A script that does not
offer it, such as the first release has left in queues, gets it done by rank 0.
"""

from __future__ import annotations

import os
import platform
import signal
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from distsgd.runner.errors import HaltedError, QueueError
from distsgd.runner.launchers import queue, rendezvous
from distsgd.runner.machine.halting import SIGNALS
from distsgd.runner.machine.open_files import allow_many
from distsgd.runner.runs.files import Row
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.schema import Config

UNTIL_KILLED_S = 900.0
"""A job that is preempted with a period of grace must not end by itself, or SLURM takes it for complete."""
FIRST_PORT, PORTS = 20_000, 12_000
"""Below what Linux gives to outgoing connections, from 32768 on; jobs on one node have ids much closer than this."""
AGAIN = "DISTSGD_AGAIN"
"""The variable that names a file: where that appears, the batch script queues its job again."""


@dataclass(frozen=True)
class Place:
    """The place of a task among the processes of its run.

    Args:
        rank: training processes first, node by node; then the servers. None: it has nothing to do.
        local_rank: on its node.
    """

    rank: int | None
    local_rank: int


def place(config: Config, node: int, local: int) -> Place:
    """The place of this task, by SLURM_NODEID and SLURM_LOCALID.

    A node has as many tasks as another; those of a server stand beside the training ones of node 0, or on a node of
    their own after all others.
    """
    config = Config.of(config)
    per_node, servers = int(config.gpus_per_node), config.servers
    if node < config.nodes and local < per_node:
        return Place(node * per_node + local, local)
    server = local - per_node if config.server.placement == "beside_0" else local
    at_home = node == (0 if config.server.placement == "beside_0" else config.nodes)
    return Place(config.ranks + server if at_home and 0 <= server < servers else None, local)


class SlurmTask:
    """What submitit calls in every task of a job.

    Args:
        folder: of the run, absolute.
        path: where the launching process finds modules, a user's own algorithm among them.
    """

    def __init__(self, folder: str, path: Sequence[str] = ()) -> None:
        self.folder, self.path = folder, list(path)

    def __call__(self) -> None:
        """One process of the run, from start to end, or to where the scheduler stops it."""
        for number in (signal.SIGUSR1, signal.SIGUSR2):  # submitit's own handling would end the job
            signal.signal(number, signal.SIG_IGN)
        sys.path += [entry for entry in self.path if entry not in sys.path]
        folder = Path(self.folder)
        if RunFolder(folder).summary_file.exists():
            return  # requeued after its end
        job = RunFolder(folder).job()  # not there yet where it begins within the second
        if job is not None and job["job"] != job_id():
            print(f"distsgd: the run was submitted again, as job {job['job']}, and is left to that", file=sys.stderr)
            return
        allow_many()
        config = RunFolder(folder).config()
        # Before torch is loaded, which takes seconds: the job may be warned as soon as it begins.
        SIGNALS.watch(signal.Signals[f"SIG{config['launcher'].get('signal', 'USR2')}"], signal.SIGTERM)
        here = place(config, int(os.environ["SLURM_NODEID"]), int(os.environ["SLURM_LOCALID"]))
        if here.rank is None:
            return
        _join(folder, config, here)
        if here.rank == 0:
            RunFolder(folder).write_state("running", **_about())

        from distsgd.runner.training.process import main_rank

        halted = main_rank(self.folder, stops=())
        if halted is not None:
            _give_way(folder, here.rank, halted, requeue=bool(config["launcher"]["requeue"]))
        if here.rank == 0:
            RunFolder(folder).write_state("finished", **_about())


def _give_way(folder: Path, rank: int, halted: HaltedError, *, requeue: bool) -> None:
    """The checkpoint is there; leave. Threads that still wait for messages are not waited for."""
    own_will = halted.signal != signal.SIGTERM
    cancelled = RunFolder(folder).state().get("status") != "running"
    if rank == 0 and own_will and not requeue and not cancelled:
        RunFolder(folder).write_state(
            "interrupted", f"{halted}, and launcher.requeue=false", halted=str(halted), **_about()
        )
    elif rank == 0 and not cancelled:
        told = f"{halted}; goes on when SLURM begins it again"
        RunFolder(folder).write_state("queued", told, halted=str(halted), **_about())
        if own_will:
            _queue_again(folder, halted)
    if not own_will:  # SLURM ends all tasks when it takes the job back
        time.sleep(UNTIL_KILLED_S)
    sys.stdout.flush()
    os._exit(0 if requeue else 1)  # none that leaves sooner ends the others


def _queue_again(folder: Path, halted: HaltedError) -> None:
    if AGAIN in os.environ:
        Path(os.environ[AGAIN]).touch()
        return
    try:
        queue.requeue(job_id())
    except QueueError as error:
        RunFolder(folder).write_state("interrupted", f"{not_again(job_id(), str(error))}; {halted}", **_about())
    else:
        time.sleep(UNTIL_KILLED_S)


def not_again(job: str, why: str) -> str:
    """What to say of a run whose job ends although it should begin again."""
    return f"job {job} could not be queued again ({why}); `experiments resubmit` goes on with the run"


def _about() -> Row:
    """What the run's state says of its job."""
    restarts = int(os.environ.get("SLURM_RESTART_COUNT", "0"))
    return {"job": job_id(), "nodes": os.environ["SLURM_JOB_NODELIST"], "restarts": restarts}


def job_id() -> str:
    """The id of this job, `<array>_<cell>` for a cell of an array."""
    array = os.environ.get("SLURM_ARRAY_JOB_ID")
    return f"{array}_{os.environ['SLURM_ARRAY_TASK_ID']}" if array else os.environ["SLURM_JOB_ID"]


def port(job: int) -> int:
    """The port on the node of rank 0 where the tasks of a job meet. Cells of an array have an id each, in SLURM_JOB_ID.

    Submitit draws from 20000 to 60000, where it may hit what an outgoing connection has, or had within a minute. A
    site that wants another port sets MASTER_PORT in launcher.setup.
    """
    return FIRST_PORT + job % PORTS


def _join(folder: Path, config: Config, here: Place) -> None:
    """Put this process's place, and the address of rank 0, where torch looks for them.

    Rank 0 publishes its address: with a topology plugin it need not run on the first node of SLURM's list.
    """
    attempt = _about() | {"step": os.environ.get("SLURM_STEP_ID")}  # differs after a requeue
    if here.rank == 0:
        rendezvous.publish_address(folder, attempt, os.environ.get("SLURMD_NODENAME") or platform.node())
    os.environ["MASTER_ADDR"] = rendezvous.wait_for_address(folder, attempt, config)
    os.environ.setdefault("MASTER_PORT", str(port(int(os.environ["SLURM_JOB_ID"]))))
    os.environ["RANK"], os.environ["WORLD_SIZE"] = str(here.rank), str(config.processes)
    os.environ["LOCAL_RANK"], os.environ["LOCAL_WORLD_SIZE"] = str(here.local_rank), str(config.gpus_per_node)
