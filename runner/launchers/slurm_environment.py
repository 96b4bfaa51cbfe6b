"""The environment variables that sbatch sees, and those that a task reads."""

import contextlib
import os
from collections.abc import Iterator
from typing import Any

# These variables name files through which the tasks talk to the batch script.
AGAIN = "DISTSGD_AGAIN"  # if a task creates it, the job is requeued
UNNEEDED = "DISTSGD_UNNEEDED"  # the jobs that it lists are cancelled if they are still waiting
UNTIL_KILLED_S = 900.0  # a preempted job that exits by itself counts as complete, and SLURM does not requeue it
CONNECTION = ("SLURM_CONF", "SLURM_JWT", "SLURM_SACK_")  # variables that begin like this lead sbatch to SLURM
DEFAULTS = {  # option of sbatch -> the variables with which a site or a user sets its default
    **{key: [f"SBATCH_{key.upper()}"] for key in ("account", "partition", "qos", "constraint", "reservation", "wckey")},
    "mem": ["SBATCH_MEM_PER_NODE", "SBATCH_MEM_PER_CPU", "SBATCH_MEM_PER_GPU"],
    "time": ["SBATCH_TIMELIMIT"],
    "export": ["SBATCH_EXPORT"],
    "clusters": ["SBATCH_CLUSTERS", "SLURM_CLUSTERS"],
}


def job_id() -> str:
    array = os.environ.get("SLURM_ARRAY_JOB_ID")
    return f"{array}_{os.environ['SLURM_ARRAY_TASK_ID']}" if array else os.environ["SLURM_JOB_ID"]


def attempt() -> dict[str, Any]:
    """Return what state.json says about the job of this task."""
    restarts = int(os.environ.get("SLURM_RESTART_COUNT", "0"))
    return {"job": job_id(), "nodes": os.environ["SLURM_JOB_NODELIST"], "restarts": restarts}


def asked(parameters: dict[str, Any], option: str) -> Any:
    """Return the job's value for an option of sbatch, or None."""
    value = parameters.get(option)
    return value if value is not None else (parameters.get("additional_parameters") or {}).get(option)


def default(option: str) -> str | None:
    """Return the environment's default for an option of sbatch."""
    return next(filter(None, map(os.getenv, DEFAULTS.get(option, []))), None)


def exporting(parameters: dict[str, Any], names: list[str]) -> dict[str, Any]:
    """Return the parameters of a job that also gets these variables, if it does not get the whole environment.

    sbatch takes a name without a value from its environment, and otherwise treats such a list as it treats NONE.
    """
    listed = str(asked(parameters, "export") or default("export") or "ALL").split(",")
    if not names or listed[0].upper() == "ALL":
        return parameters
    listed = [each for each in listed if each.upper() not in ("NONE", "NIL")]
    options = parameters["additional_parameters"] | {"export": ",".join(dict.fromkeys([*listed, *names]))}
    return parameters | {"additional_parameters": options}


@contextlib.contextmanager
def fresh(parameters: dict[str, Any]) -> Iterator[None]:
    """Hide the variables of SLURM and torch, except for defaults of options that the job leaves open.

    sbatch passes the whole environment on. A job that is submitted from inside another one (salloc, a notebook) would
    inherit that job's memory, cores, CPU binding and rendezvous address.
    """
    from submitit.helpers import clean_env

    defaults = [name for option, names in DEFAULTS.items() if asked(parameters, option) is None for name in names]
    if any(asked(parameters, option) is not None for option in ("mem_per_cpu", "mem_per_gpu")):
        defaults = [name for name in defaults if name not in DEFAULTS["mem"]]
    kept = {name: value for name, value in os.environ.items() if name.startswith(CONNECTION) or name in defaults}
    with clean_env([name for name in os.environ if name.startswith(("SINFO_", "TORCHELASTIC_"))]):
        os.environ.update(kept)
        yield
