"""Finds the cores and memory that a process may use. Containers and schedulers limit them through control groups."""

import contextlib
import math
import os
from collections.abc import Iterator
from pathlib import Path

MEMBERSHIP = Path("/proc/self/cgroup")
GROUPS = Path("/sys/fs/cgroup")


def cores() -> int:
    most = len(os.sched_getaffinity(0))
    for group in _groups("cpu"):
        files = ("cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us")  # version 2 has the first, version 1 the others
        words = [word for name in files for word in _read(group / name).split()]
        if words and words[0].isdigit():  # "max" and -1 mean no limit
            most = min(most, math.ceil(int(words[0]) / int(words[1])))
    return max(1, most)


def memory() -> int:
    """Return the bytes that this process and the others in its control groups may use together."""
    limits = [_read(group / name) for group in _groups("memory") for name in ("memory.max", "memory.limit_in_bytes")]
    return min([installed_memory(), *(int(limit) for limit in limits if limit.strip().isdigit())])


def installed_memory() -> int:
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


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
