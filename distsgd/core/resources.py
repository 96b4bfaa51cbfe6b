"""Finds the cores and memory that a process may use. Containers and schedulers limit them through control groups."""

import contextlib
import math
import os
from collections.abc import Iterator
from pathlib import Path

import psutil

MEMBERSHIP = Path("/proc/self/cgroup")
GROUPS = Path("/sys/fs/cgroup")


def cores() -> int:
    most = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    for group in _groups("cpu"):
        files = ("cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us")  # version 2 has the first, version 1 the others
        words = [word for name in files for word in _read(group / name).split()]
        if words and words[0].isdigit():  # "max" and -1 mean no limit
            most = min(most, math.ceil(int(words[0]) / int(words[1])))
    return max(1, most)


def memory() -> int:
    """Return the bytes that this process and the others in its control groups may use together."""
    return min([installed_memory(), *(limit for group in _groups("memory") for limit in _memory_limits(group))])


def free_memory() -> int:
    """Return the bytes that are free on the machine and in this process's control groups. Caches count as free."""
    free: list[int] = [psutil.virtual_memory().available]
    for group in _groups("memory"):
        used = _numbers(group / "memory.stat")
        taken = sum(used.get(key, 0) for key in (("anon", "shmem") if "anon" in used else ("total_rss", "total_shmem")))
        free += [limit - taken for limit in _memory_limits(group)]
    return min(free)


def below_peak() -> int:
    """Return how many bytes less this process holds than at its peak. Only Linux tells; elsewhere this is 0."""
    status = _numbers(Path("/proc/self/status"))
    return 1024 * max(0, status.get("VmHWM:", 0) - status.get("VmRSS:", 0))


def installed_memory() -> int:
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def _memory_limits(group: Path) -> list[int]:
    limits = [_read(group / name).strip() for name in ("memory.max", "memory.limit_in_bytes")]
    return [int(limit) for limit in limits if limit.isdigit()]


def _numbers(path: Path) -> dict[str, int]:
    lines = map(str.split, _read(path).splitlines())
    return {words[0]: int(words[1]) for words in lines if len(words) > 1 and words[1].isdigit()}


def _groups(controller: str) -> Iterator[Path]:
    """Yield the folders of this process's control groups (versions 1 and 2), and of their parents."""
    for line in _read(MEMBERSHIP).splitlines():
        _, controllers, inner = line.split(":", 2)
        if controllers and controller not in controllers.split(","):
            continue
        root = GROUPS / controller if controllers else GROUPS
        group = root / inner.strip("/")
        yield from (each for each in (group, *group.parents) if each.is_relative_to(root))


def _read(path: Path) -> str:
    with contextlib.suppress(OSError):  # a container may only show the folders of its own groups
        return path.read_text(encoding="utf-8")
    return ""
