"""What a job takes along from the shell where it is submitted, and what not.

sbatch hands the whole environment on. Inside an allocation (salloc, a notebook's job, another batch script) that holds
the memory, cores and binding of the outer job, by which srun would go in the new one, and where other processes of
torch have met. Elsewhere it may hold what was exported for them by hand.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping
from typing import Any

KEPT = ("SLURM_CONF", "SLURM_JWT", "SLURM_SACK_SOCKET")
"""sbatch needs these to reach SLURM."""
DEFAULTS = {
    **{f"SBATCH_{key.upper()}": key for key in ("account", "partition", "qos", "constraint", "reservation", "wckey")},
    **{f"SBATCH_MEM_PER_{unit}": "mem" for unit in ("NODE", "CPU", "GPU")},
    "SBATCH_TIMELIMIT": "time",
    "SBATCH_EXPORT": "export",
    "SBATCH_CLUSTERS": "clusters",
    "SLURM_CLUSTERS": "clusters",
}
"""Variables by which a site or a user says what holds where nothing is typed: the option that each stands for."""
UNSET = "unset SLURM_JWT MASTER_ADDR MASTER_PORT RANK WORLD_SIZE LOCAL_RANK LOCAL_WORLD_SIZE ${!TORCHELASTIC_@}"
"""A line of the batch script, because `--export=NONE` runs the user's profile there, which may set these too.

SLURM_JWT is a login token that only sbatch needs: srun does not work with it, and it expires while the job waits.
"""


def asked(parameters: Mapping[str, Any], option: str) -> Any:
    """What a submission's parameters say of an option of sbatch; None where that is left open."""
    value = parameters.get(option)
    return value if value is not None else (parameters.get("additional_parameters") or {}).get(option)


def default(option: str) -> str | None:
    """What the environment says of an option of sbatch."""
    return next((os.environ[name] for name, of in DEFAULTS.items() if of == option and os.environ.get(name)), None)


@contextlib.contextmanager
def fresh(parameters: Mapping[str, Any]) -> Iterator[None]:
    """Have sbatch find the environment of a shell outside any job, with defaults only for what is not asked for."""
    from submitit.helpers import clean_env

    names = [name for name, option in DEFAULTS.items() if asked(parameters, option) is None]
    kept = {name: os.environ[name] for name in (*KEPT, *names) if name in os.environ}
    more = [name for name in os.environ if name.startswith(("SINFO_", "TORCHELASTIC_"))]
    with clean_env(more):
        os.environ.update(kept)
        yield
