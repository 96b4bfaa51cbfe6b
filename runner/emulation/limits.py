"""What of a cluster file and of a plan of failures this machine's kernel can do, and what it cannot."""

from __future__ import annotations

import subprocess
import sys
from functools import cache
from math import inf
from pathlib import Path

from distsgd.runner.cluster import make
from distsgd.runner.cluster.links import Network, is_number
from distsgd.runner.emulation.cabling import is_delayed
from distsgd.runner.errors import ConfigError
from distsgd.runner.machine.resources import cores
from distsgd.runner.schema import Config

SETTINGS = {
    "kernel/unprivileged_userns_clone": ("0", "1"),
    "user/max_user_namespaces": ("0", "10000"),
    "user/max_net_namespaces": ("0", "10000"),
    "kernel/apparmor_restrict_unprivileged_userns": ("1", "0"),
}
"""Below /proc/sys: the value that keeps users from making networks, and one that does not."""
CARRIED = 2.5e8
"""Bytes per second that a core gets from sockets into sockets, sums of an all-reduce included."""
UNSEEN = 0.05
"""Part of a gradient's time that may pass unnoticed."""
PATIENCE_S = 60


def check(config: Config) -> None:
    """Refuse, before anything begins, what cannot be done here.

    Raises:
        ConfigError: with the setting, or what to ask for.
    """
    network = make.network(config)
    _check_settings(config, network)
    reason, has_netem = able()
    if reason is not None:
        raise ConfigError(f"launcher=emulated: {reason}; or use launcher=simulated")
    slow = [link for link in (network.inter, *network.named.values()) if is_delayed(link)]
    if slow and not has_netem:
        what = f"loss={slow[0].loss}" if slow[0].loss else f"latency_s={slow[0].latency_s}"
        raise ConfigError(
            f"{slow[0].key}.{what}: this kernel has no netem (sch_netem), which delays and loses packets; add "
            f"{slow[0].key}.{what.partition('=')[0]}=0, load the module, or use launcher=simulated"
        )


def settle_pace(config: Config, size: int, model: str) -> None:
    """Fill in how slow emulated hosts have to be, for messages of a model with so many bytes.

    Raises:
        ConfigError: what is modelled is smaller than the model, or `launcher.slower` is no such number.
    """
    modelled, slower = make.vector_bytes(make.cost(config), size), config.launcher.slower
    if modelled < size:
        raise ConfigError(
            f"cost.message_bytes={modelled}: {model} has {size} bytes of parameters, and messages of real processes "
            "can be filled up, not shortened; use a smaller network"
        )
    if slower is None:
        config["launcher"]["slower"] = slowness(config, modelled)
    elif not is_number(slower) or not 1 <= slower < inf:
        raise ConfigError(f"launcher.slower={slower}: must be a number, 1 or more, or null for what this machine needs")


def slowness(config: Config, vector_bytes: int) -> float:
    """How many times slower than asked for links and gradients have to be, for this machine to keep up.

    All links may be busy at a time. Where messages are so small that nobody would notice, less is enough.
    """
    network, hosts, carried = make.network(config), config.nodes, CARRIED * cores()
    if hosts == 1:
        return 1.0
    seconds = make.compute(config).seconds or 0.0
    by_links = hosts * max(link.bandwidth for link in (network.inter, *network.named.values())) / carried
    by_messages = 2 * hosts * vector_bytes / carried / (UNSEEN * seconds) if seconds else by_links
    needed = min(by_links, by_messages)
    return 1.0 if needed <= 1 else float(f"{needed:.2g}")


def _check_settings(config: Config, network: Network) -> None:
    """What no kernel does."""
    cluster = config.cluster
    if cluster.get("core_bandwidth") is not None:
        raise ConfigError(
            f"cluster.core_bandwidth={cluster['core_bandwidth']}: the switch between emulated hosts has no limit of "
            "its own; leave it out, or use launcher=simulated"
        )
    if cluster["reduction"] != "ring":
        raise ConfigError(
            f"cluster.reduction={cluster['reduction']}: gloo decides that on real processes; leave it out"
        )
    goes_on = config.failures["collective"] == "continue"
    for entry in config.failures["plan"]:
        if "dies_at_s" in entry and not goes_on:
            raise ConfigError(
                f"failures.plan: {entry}: real processes wait for one that has died; have those that average go on "
                "without it (failures.collective=continue), pause it (pauses_at_s, resumes_at_s), or use "
                "launcher=simulated"
            )
    if goes_on and config.gpus_per_worker > 1:
        raise ConfigError(
            f"failures.collective=continue: emulated workers of {config.gpus_per_worker} processes cannot "
            "leave; use algorithm.worker=gpu, or launcher=simulated"
        )


@cache
def able() -> tuple[str | None, bool]:
    """Why hosts cannot be made here, None where they can; and whether their links can be delayed."""
    command = [sys.executable, "-m", "distsgd.runner.emulation.trial"]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, stdin=subprocess.DEVNULL)
    except subprocess.TimeoutExpired:
        return f"to make a host has taken more than {PATIENCE_S} s", False
    if done.returncode == 0:
        return None, "netem" in done.stdout
    said = (done.stderr.strip().splitlines() or [f"exit status {done.returncode}"])[-1]
    return f"this machine does not let you make hosts ({said}); {_remedy()}", False


def _remedy() -> str:
    for name, (forbids, allows) in SETTINGS.items():
        path = Path("/proc/sys", name)
        if path.exists() and path.read_text(encoding="ascii").strip() == forbids:
            return f"have it allowed: sysctl {name.replace('/', '.')}={allows}"
    return (
        "in a container, have it started with --cap-add SYS_ADMIN --cap-add NET_ADMIN --security-opt seccomp=unconfined"
    )
