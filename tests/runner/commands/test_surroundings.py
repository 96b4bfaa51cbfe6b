"""Tests how `experiments doctor` checks resource limits, environment variables and the network."""

import errno
import locale
import os
import resource
import shutil
import socket
import tempfile
from collections import namedtuple
from pathlib import Path

import pytest

from distsgd.core import resources
from distsgd.core.real import interfaces
from distsgd.runner.commands import doctor, surroundings
from distsgd.runner.commands.findings import Finding
from distsgd.runner.errors import ConfigError
from distsgd.runner.machine import locks, sockets, variables

GB = 1_000_000_000
Usage = namedtuple("Usage", "total used free")


def test_cores(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "cpu_count", lambda: 64)
    monkeypatch.setattr(resources, "cores", lambda: 64)
    assert list(surroundings.cores()) == [Finding("ok", "CPU cores: 64")]
    monkeypatch.setattr(resources, "cores", lambda: 2)
    [finding] = surroundings.cores()
    assert finding.what.startswith("CPU cores: 2 of 64, limited by a quota")
    assert "--cpus" in finding.remedy


@pytest.mark.parametrize(("mine", "level"), [(64 * GB, "ok"), (16 * GB, "absent"), (GB, "warning")])
def test_memory(mine: int, level: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resources, "installed_memory", lambda: 64 * GB)
    monkeypatch.setattr(resources, "memory", lambda: mine)
    [finding] = surroundings.memory()
    assert finding.level == level
    assert ("of 64 GB, limited" in finding.what) == (mine < 64 * GB)
    assert ("--memory" in finding.remedy) == (level != "ok")


def test_shared_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: Usage(8 * GB, 0, 8 * GB))
    assert [finding.level for finding in surroundings.shared_memory()] == ["ok"]
    monkeypatch.setattr(shutil, "disk_usage", lambda _: Usage(1 << 26, 0, 1 << 26))
    [small] = surroundings.shared_memory()

    def missing(_: str) -> Usage:
        raise FileNotFoundError(errno.ENOENT, "No such file or directory")

    monkeypatch.setattr(shutil, "disk_usage", missing)
    [none] = surroundings.shared_memory()
    assert small.what.startswith("/dev/shm: 67 MB, which may be too little")
    assert none.what.startswith("/dev/shm: No such file")
    assert "--shm-size" in small.remedy
    assert "--shm-size" in none.remedy


@pytest.mark.parametrize(("hard", "level"), [(1024, "warning"), (65536, "ok"), (resource.RLIM_INFINITY, "ok")])
def test_open_files(hard: int, level: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1024, hard))
    [finding] = surroundings.open_files()
    assert finding.level == level
    assert ("nofile" in finding.remedy) == (level == "warning")


def test_a_long_temporary_folder(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", "/tmp")
    assert [finding.level for finding in surroundings.temporary_folder()] == ["ok"]
    monkeypatch.setattr(tempfile, "tempdir", "/scratch/" + "a-long-name/" * 9)
    [finding] = surroundings.temporary_folder()
    assert "is too long for sockets, so runs put them in /tmp" in finding.what
    monkeypatch.setattr(sockets, "SHORT", ("/no/such/folder",))
    [finding] = surroundings.temporary_folder()
    assert finding.level == "failed"


def test_encoding(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locale, "getencoding", lambda: "UTF-8")
    assert list(surroundings.encoding()) == [Finding("ok", "locale: UTF-8")]
    monkeypatch.setattr(locale, "getencoding", lambda: "ISO-8859-1")
    [finding] = surroundings.encoding()
    assert finding.what.startswith("locale: ISO-8859-1, ")
    assert "LC_ALL=C.UTF-8" in finding.remedy


def test_variables_that_others_left(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [*os.environ]:
        if name.startswith(("TORCH", "GLOO_", "NCCL_")) or name in surroundings.OF_OTHERS:
            monkeypatch.delenv(name)
    monkeypatch.setattr(variables, "dropped", set())
    assert list(surroundings.left_over()) == []
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "ib7")
    monkeypatch.setenv("RANK", "3")
    monkeypatch.setattr(variables, "dropped", {"MPLBACKEND"})
    interface, others = surroundings.left_over()
    assert interface.what.startswith("GLOO_SOCKET_IFNAME=ib7: there is no such network interface")
    assert "lo" in interface.remedy
    assert others.remedy == "unset RANK MPLBACKEND"


@pytest.mark.parametrize(
    ("found", "what"),
    [
        ({"127.0.0.1": "lo", "::1": "lo"}, "network: none"),
        ({"127.0.0.1": "lo", "fd00::1": "eth0", "fe80::1": "eth0"}, "network: IPv6 only, fd00::1"),
        ({"127.0.0.1": "lo", "fd00::1": "eth0", "10.0.0.1": "eth0"}, "network: fd00::1, 10.0.0.1"),
    ],
)
def test_addresses(found: dict[str, str], what: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(interfaces, "addresses", lambda: found)
    [finding] = surroundings.addresses()
    assert finding.what.startswith(what)
    assert ("launcher.rendezvous=fd00::1:29500" in finding.remedy) == ("only" in what)


def test_variables_with_which_torch_does_not_load(monkeypatch: pytest.MonkeyPatch) -> None:
    def refused() -> None:
        raise ConfigError("TORCH_LOGS=x: torch does not load with that; unset it")

    monkeypatch.setattr(variables, "check_torch", refused)
    assert list(doctor.torch()) == [Finding("failed", "TORCH_LOGS=x: torch does not load with that; unset it")]


def test_a_host_that_calls_itself_127_0_1_1(monkeypatch: pytest.MonkeyPatch) -> None:
    entry = (socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.1.1", 0))
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [entry])
    [finding] = doctor.host_name()
    assert "is 127.0.1.1 here" in finding.what
    assert "/etc/hosts" in finding.remedy


def test_results_without_flock_and_beyond_a_quota(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refused(*_: int) -> None:
        raise OSError(errno.EDQUOT, "Disk quota exceeded")

    monkeypatch.setattr(os, "posix_fallocate", refused)
    monkeypatch.setattr(doctor, "HARDLY_ANY_DISK", 0)
    monkeypatch.setattr(locks, "has_flock", lambda _: False)
    _, flock, room = doctor.results(tmp_path)
    assert "has no flock" in flock.what
    assert "results_dir=" in flock.remedy
    assert room.level == "failed"
    assert "10 MB fails (Disk quota exceeded)" in room.what


def test_no_check_ends_in_a_traceback(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def broken(*_: object) -> None:
        raise OSError(errno.EAFNOSUPPORT, "Address family not supported\nby protocol")

    for module, names in {
        doctor: ("python", "torch", "gloo", "host_name", "site", "slurm", "data_sets", "results"),
        surroundings: ("left_over", "cores", "memory", "shared_memory", "open_files", "temporary_folder", "encoding"),
        interfaces: ("addresses",),
    }.items():
        for name in names:
            monkeypatch.setattr(module, name, broken)
    assert doctor.examine(tmp_path) == 0
    lines = capsys.readouterr().out.splitlines()
    assert (
        "warning  gloo: cannot be checked here (OSError: [Errno 97] Address family not supported by protocol)" in lines
    )
    assert lines[-1] == "0 failed, 16 warnings"
