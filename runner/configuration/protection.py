"""Keeps DISTSGD_SECRET out of a run's files, and says when connections between machines are not protected."""

import os
import re

from distsgd.core.network import tls
from distsgd.runner.data.files import notes
from distsgd.runner.errors import require
from distsgd.runner.identity import chosen, flat
from distsgd.runner.runs.meeting import SETTING, is_bare
from distsgd.runner.schema import Config

ASSIGNED = re.compile(rf"{tls.VARIABLE}=(?!\"?[$`])")  # to a value, and not to a command's output or another variable
SHORTEST = 12  # a shorter secret may be part of a setting by chance


def refuse_stored_secret(config: Config) -> None:
    """Settings go into config.yaml, sbatch scripts and trackers."""
    secret = os.environ.get(tls.VARIABLE, "").strip()
    problem = f"holds {tls.VARIABLE}, which would be written to the run's files"
    remedy = f"export it in your shell, which SLURM jobs inherit, or write {tls.VARIABLE}=$(cat FILE)"
    for key, value in flat(config):
        is_exposed = ASSIGNED.search(str(value)) or (len(secret) >= SHORTEST and secret in str(value))
        require(not is_exposed, key, ..., problem, remedy)


def check_connections(config: Config) -> None:
    if config.launcher.on_slurm and tls.has_secret() and not config.is_elastic:
        notes[f"{tls.VARIABLE} does not protect gloo and NCCL; SLURM jobs use it with failures.collective=continue"] = (
            None
        )
    if not (place := config.launcher.rendezvous):
        return
    exposed = f"{SETTING}={place} is not protected: anybody who reaches these machines can read and change the training"
    if config.asynchronous:
        problem = (
            f"{chosen(config, 'algorithm')} is asynchronous, so it needs gloo, which has no TLS and takes any port"
        )
        require(is_bare(config), SETTING, place, problem, "use a synchronous method, or HOST:PORT inside a VPN")
        notes[f"{exposed}. {problem}. Use a network that you trust, or a VPN"] = None
    elif not tls.has_secret():
        notes[f"{exposed}. Set {tls.VARIABLE}: {tls.NEW_SECRET}"] = None
    elif config.backend == "nccl" and not config.is_elastic:
        notes[f"{tls.VARIABLE} is set, so messages between workers go through the host with TLS, not over NCCL"] = None
