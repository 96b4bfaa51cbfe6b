"""Calls sbatch through submitit, checks beforehand whether SLURM would accept a job, and explains rejections."""

import contextlib
import io
import os
import re
import shlex
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from distsgd.runner.errors import ConfigError, DoubtError, LimitError, QueueError, SubmissionError, UnreachableError
from distsgd.runner.launchers.queue import output_of
from distsgd.runner.launchers.slurm_environment import asked, default, fresh

TIMEOUT_S = 60.0
UNREACHABLE = r"unable to contact|connect failure|connection|configuration source|timed out"
CAUSES = (  # a pattern in sbatch's message, the parameter to blame, and the remedy
    (r"job array spec", "", "the job array is too large; see MaxArraySize in `scontrol show config`"),
    (r"temporarily|MaxJobCount", "", "the queue is full; try again later"),
    (r"violates|limit reached|quota", "", "ask for less (nodes, launcher.time), or wait until other jobs are done"),
    (r"account", "account", "`sacctmgr show associations user=$USER` lists your accounts"),
    (r"partition", "partition", "sinfo lists the partitions"),
    (r"\bqos\b", "qos", "`sacctmgr show qos` lists the choices"),
    (r"wckey", "wckey", "leave launcher.wckey null, or use one of your own keys"),
    (r"mail", "mail_type", "launcher.mail_type takes BEGIN, END, FAIL, REQUEUE, ALL, ..."),
    (r"--time|time limit", "time", "ask for less time; sinfo shows each partition's limit"),
    (r"--mem|memory", "mem", "write a size like 64G or 4000M that fits on a node (see `sinfo -o '%N %m'`)"),
    (r"feature", "constraint", "`sinfo -o '%N %f'` shows the features of the nodes"),
    (r"node name|number of nodes", "nodelist", "fix launcher.nodelist or launcher.exclude; `sinfo -N` lists the nodes"),
    (r"generic resource|gres|gpu", "gres", "change gpus_per_node or launcher.gres, or use device=cpu"),
    (r"depend", "dependency", "write afterok:<job>, with the id of an existing job"),
    (r"node configuration|node count", "nodes", "use fewer nodes or gpus_per_node, or fewer resources per node"),
    (r"option|argument|specification", "", "check launcher.additional_parameters"),
    (UNREACHABLE, "", "sinfo shows whether SLURM is up"),
    (r"", "", "launcher=local and launcher=simulated work without SLURM"),
)
NODE_RESOURCES = ("ntasks_per_node", "cpus_per_task", "mem", "gpus_per_node", "gres", "constraint", "nodelist")
PREFIXES = re.compile(r"^(sbatch: |error: |allocation failure: |Batch job submission failed: )+")
NODES_UNAVAILABLE = re.compile("not available|busy|DOWN|DRAINED|reserved", re.IGNORECASE)
UP = {"idle", "mix", "alloc", "comp"}
# Too many jobs for now: MaxSubmitJobs of a user, account or QOS, or MaxJobCount.
LIMIT = re.compile(r"submit\w*limit|submit limit|MaxJobCount|accept job|resource temporarily", re.IGNORECASE)


class Submitted(NamedTuple):
    ids: list[str]  # 123, or 123_0, 123_1, ... for an array
    cluster: str | None  # if sbatch names one


def script(folder: Path, jobs: int, parameters: dict[str, Any], python: str | None) -> str:
    """Return the batch script that `submit` would hand to sbatch for this number of jobs."""
    from submitit.slurm.slurm import _make_sbatch_string

    command = f"{python or shlex.quote(sys.executable)} -u -m submitit.core._submit {shlex.quote(str(folder))}"
    return str(_make_sbatch_string(command, folder, map_count=jobs if jobs > 1 else None, **parameters))


def submit(
    folder: Path, tasks: Sequence[Callable[[], None]], parameters: dict[str, Any], python: str | None
) -> Submitted:
    """Submit one job per task, with the output in `folder`. Raise `SubmissionError` if sbatch refuses."""
    from submitit.core.utils import FailedJobError, FailedSubmissionError
    from submitit.slurm.slurm import SlurmExecutor

    def refusal(error: ConfigError) -> SubmissionError:
        may_take_fewer = len(tasks) > 1 and not isinstance(error, UnreachableError)
        return (LimitError if may_take_fewer or LIMIT.search(str(error)) else SubmissionError)(str(error))

    try:  # if the queue is full, a real submission keeps trying for two minutes
        check(script(folder, len(tasks), parameters, python), parameters)
    except DoubtError as error:
        if len(tasks) > 1 and _test_only(script(folder, 1, parameters, python), parameters)[0]:
            raise refusal(error) from error  # only the number of jobs is at fault
    except ConfigError as error:
        raise refusal(error) from error
    clusters: list[str] = []
    read_id = SlurmExecutor._get_job_id_from_submission_command

    def read(answer: bytes | str) -> str:
        clusters.extend(re.findall(r"on cluster (\S+)", os.fsdecode(answer)))
        if bare := re.search(r"^(\d+)(?:;(\S+))?\s*\Z", os.fsdecode(answer), re.MULTILINE):  # as with --parsable
            with contextlib.suppress(FailedSubmissionError):
                return read_id(answer)
            clusters.extend(filter(None, [bare[2]]))
            return bare[1]
        return read_id(answer)

    executor = SlurmExecutor(folder, python=python)
    executor.update_parameters(**parameters)
    SlurmExecutor._get_job_id_from_submission_command = staticmethod(read)  # type: ignore[assignment, method-assign]
    try:
        with fresh(parameters), contextlib.redirect_stderr(io.StringIO()):  # submitit also prints errors
            ids = [str(job.job_id) for job in executor.submit_array(list(tasks))]
    except (FailedJobError, FailedSubmissionError, OSError) as error:
        raise refusal(rejection(str(error), parameters)) from error
    finally:
        SlurmExecutor._get_job_id_from_submission_command = staticmethod(read_id)  # type: ignore[method-assign]
    return Submitted(ids, clusters[0] if clusters else None)


def check(text: str, parameters: dict[str, Any]) -> str:
    """Return when and where SLURM would start a script. Raise `ConfigError` if it says that it would not.

    Only SLURM knows to which partition a site sends a job, and which limits apply. But its test counts only the nodes
    that are up, and refuses a reservation that starts later. So its refusal is a `DoubtError`, after which the real
    submission decides, unless the queue is full, SLURM does not answer, or no partition is large enough.
    """
    accepted, output = _test_only(text, parameters)
    if accepted:
        return _one_line(output)
    if NODES_UNAVAILABLE.search(output):
        sizes, all_up = _partitions(parameters)
        if sizes and parameters["nodes"] > max(sizes.values()):
            largest = max(sizes, key=lambda name: sizes[name])
            problem = f"the job needs {parameters['nodes']}, but partition {largest} has {sizes[largest]}"
            problem += f", and sbatch says: {_one_line(output)}"
            raise ConfigError("nodes", ..., problem, "use fewer, or change launcher.partition")
        if not (sizes and all_up):
            return f"{_one_line(output)}; some nodes may be down, and the job would wait for them"
    raise rejection(output, parameters, ConfigError if LIMIT.search(output) else DoubtError)


def _test_only(text: str, parameters: dict[str, Any]) -> tuple[bool, str]:
    """Return whether `sbatch --test-only` accepts a script, and what it prints."""
    command = ["sbatch", "--test-only"]
    try:
        with fresh(parameters):
            done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=TIMEOUT_S)
    except (OSError, subprocess.TimeoutExpired) as error:
        return False, str(error)
    return done.returncode == 0, done.stderr


def rejection(output: str, parameters: dict[str, Any], kind: type[ConfigError] = ConfigError) -> ConfigError:
    """Turn sbatch's error output into one line with the setting to blame and a remedy."""
    problem = f"sbatch says: {_one_line(output) or 'nothing'}"
    key, remedy = next((key, remedy) for cause, key, remedy in CAUSES if re.search(cause, problem, re.IGNORECASE))
    kind = UnreachableError if re.search(UNREACHABLE, output, re.IGNORECASE) else kind
    if parameters.get(key) is None:
        return kind("launcher", "slurm", problem, remedy)
    if key == "nodes":
        resources = [f"{each}={parameters[each]}" for each in NODE_RESOURCES if parameters.get(each) is not None]
        return kind(key, parameters[key], f"{problem} (the job asks for {', '.join(resources)})", remedy)
    return kind(f"launcher.{key}", parameters[key], problem, remedy)


def _one_line(output: str) -> str:
    lines = (PREFIXES.sub("", line.strip()) for line in output.splitlines())
    return "; ".join(dict.fromkeys(line for line in lines if line and not line.startswith("Try ")))


def _partitions(parameters: dict[str, Any]) -> tuple[Counter[str], bool]:
    """Return the sizes of the partitions that the job names, or else of all, and whether all their nodes are up."""
    wanted = {option: asked(parameters, option) or default(option) for option in ("partition", "clusters")}
    flags = [f"--{option}={value}" for option, value in wanted.items() if value]
    sizes, states = Counter[str](), set()
    with contextlib.suppress(QueueError), fresh(parameters):
        lines = output_of(["sinfo", "--all", "--noheader", "--format=%P|%D|%t", *flags], TIMEOUT_S)
        for name, count, state in re.findall(r"^([^|*\n]+).*\|(\d+)\|(\S+)", lines, re.MULTILINE):
            sizes[name] += int(count)
            states.add(state)
    return sizes, states <= UP
