"""Checks whether this machine can emulate a cluster and its failure plan."""

import subprocess
import sys
from functools import cache
from pathlib import Path

from distsgd.core.resources import cores
from distsgd.runner.cluster import make
from distsgd.runner.cluster.checks import ONE_OR_MORE, check_numbers, require_entry
from distsgd.runner.emulation.cabling import is_delayed
from distsgd.runner.errors import ConfigError
from distsgd.runner.settings.schema import Config

SETTINGS = {
    "kernel/unprivileged_userns_clone": ("0", "1"),
    "user/max_user_namespaces": ("0", "10000"),
    "user/max_net_namespaces": ("0", "10000"),
    "kernel/apparmor_restrict_unprivileged_userns": ("1", "0"),
}
"""For each kernel setting, the value that forbids users to create namespaces and a value that allows it."""
CORE_THROUGHPUT = 2.5e8  # bytes per second that one core moves between sockets, including an all-reduce's sums
NEGLIGIBLE = 0.05  # messages may take this fraction of a gradient's time without distorting a run
TIMEOUT_S = 60
SIMULATE = "or use launcher=simulated"


def check(config: Config) -> None:
    """Refuse settings that cannot be emulated at all, or not on this machine."""
    network = make.network(config)
    if network.core_bandwidth is not None:
        problem = "the switch between emulated hosts cannot be limited"
        raise ConfigError("cluster.core_bandwidth", network.core_bandwidth, problem, f"leave it out, {SIMULATE}")
    if network.reduction not in ("ring", "gloo"):
        more = "" if network.add_bandwidth is None else " cluster.add_bandwidth=null"
        remedy = f"add cluster.reduction=gloo{more}, {SIMULATE}"
        raise ConfigError("cluster.reduction", network.reduction, "gloo chooses its own algorithm", remedy)
    if (device := make.cost(config).compress_on) is not None:
        problem = "emulated hosts really compress, at the speed of this machine and without the padding"
        raise ConfigError("cost.compress_on", device, problem, f"set it to null, {SIMULATE}")
    if network.add_bandwidth is not None:
        problem = "emulated hosts add at the speed of this machine"
        raise ConfigError("cluster.add_bandwidth", network.add_bandwidth, problem, f"set it to null, {SIMULATE}")
    if network.host_bandwidth is not None:
        problem = "emulated hosts copy at the speed of this machine"
        raise ConfigError("cluster.host_bandwidth", network.host_bandwidth, problem, f"set it to null, {SIMULATE}")
    for link in (network.inter, *network.named.values()):
        if link.rate() < link.bandwidth * link.efficiency:
            key, problem = f"{link.key}.window_bytes", "the kernel chooses the TCP window of emulated hosts"
            raise ConfigError(key, link.window_bytes, problem, f"set it and cluster.regions to null, {SIMULATE}")
    if config.failures["collective"] != "continue" or config.gossips:
        first = "kill its process" if config.gossips else "add failures.collective=continue"
        remedy = f"{first}, pause the worker instead (pauses_at_s, resumes_at_s), {SIMULATE}"
        for entry in config.failures["plan"]:
            require_entry("dies_at_s" not in entry, "failures.plan", entry, "the others would wait forever", remedy)
    elif config.gpus_per_worker > 1 and config.failures["plan"]:
        problem = f"emulated workers of {config.gpus_per_worker} processes cannot follow a failure plan"
        raise ConfigError("failures.collective", "continue", problem, f"use algorithm.worker=gpu, {SIMULATE}")
    reason, has_netem = able()
    if reason is not None:
        raise ConfigError("launcher", "emulated", reason, SIMULATE)
    for link in (network.inter, *network.named.values()):
        if is_delayed(link) and not has_netem:
            key = f"{link.key}.{'loss' if link.loss else 'latency_s'}"
            problem = "this kernel has no netem module (sch_netem) to delay and drop packets"
            raise ConfigError(key, link.loss or link.latency_s, problem, f"add {key}=0, load the module, {SIMULATE}")


def settle_pace(config: Config, size: int, model: str) -> None:
    """Check `launcher.slower`, or fill it in for a model of `size` bytes."""
    modelled = make.vector_bytes(make.cost(config), size)
    if modelled < size:
        problem = f"{model} has {size} bytes of parameters, and real messages can be padded but not shortened"
        raise ConfigError("cost.message_bytes", modelled, problem, "use a smaller model")
    check_numbers("launcher", config.launcher, optional=True, slower=ONE_OR_MORE)
    if config.launcher.slower is None:
        config["launcher"]["slower"] = slowness(config, modelled)


def slowness(config: Config, vector_bytes: int) -> float:
    """Return the factor by which links and gradients must slow down for this machine to keep up.

    The machine must either serve all links at once, or move the messages in a negligible time.
    """
    network, hosts, throughput = make.network(config), config.nodes, CORE_THROUGHPUT * cores()
    needed = hosts * max(link.bandwidth for link in (network.inter, *network.named.values())) / throughput
    if seconds := make.compute(config).seconds:
        needed = min(needed, 2 * hosts * vector_bytes / throughput / (NEGLIGIBLE * seconds))
    return 1.0 if needed <= 1 or hosts == 1 else float(f"{needed:.2g}")


@cache
def able() -> tuple[str | None, bool]:
    """Return why this machine cannot create hosts (None if it can), and whether it can delay packets."""
    command = [sys.executable, "-m", "distsgd.runner.emulation.trial"]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, stdin=subprocess.DEVNULL)
    except subprocess.TimeoutExpired:
        return f"creating a host took more than {TIMEOUT_S} s", False
    if done.returncode == 0:
        return None, "netem" in done.stdout
    error = (done.stderr.strip().splitlines() or [f"exit status {done.returncode}"])[-1]
    return f"this machine does not let you create network namespaces ({error}); {_remedy()}", False


def _remedy() -> str:
    for name, (forbids, allows) in SETTINGS.items():
        path = Path("/proc/sys", name)
        if path.exists() and path.read_text(encoding="ascii").strip() == forbids:
            return f"ask an administrator to run sysctl {name.replace('/', '.')}={allows}"
    return "a container needs --cap-add SYS_ADMIN --cap-add NET_ADMIN --security-opt seccomp=unconfined"
