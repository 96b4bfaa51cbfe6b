"""Tests `experiments doctor` on this machine, and with parts missing."""

import os
import socket
import stat
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from distsgd.runner.commands import doctor, surroundings
from distsgd.runner.commands.findings import Finding
from distsgd.runner.machine.devices import without_kernels


@pytest.fixture
def bin_only(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Replace PATH with one empty folder."""
    folder = tmp_path / "bin"
    folder.mkdir()
    monkeypatch.setenv("PATH", str(folder))
    return folder


def command(path: Path, text: str) -> None:
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(path.stat().st_mode | stat.S_IEXEC)


def levels(findings: Iterator[Finding]) -> dict[str, str]:
    """Return each finding's level, by its first word."""
    return {finding.what.split(":")[0].split()[0]: finding.level for finding in findings}


@pytest.mark.slow
@pytest.mark.multiproc
def test_here_runs_can_run(tmp_path: Path, bin_only: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert doctor.examine(tmp_path / "results") == 0
    lines = capsys.readouterr().out.splitlines()
    told = {line.split()[1]: line.split()[0] for line in lines[:-2] if not line.startswith(" ")}
    assert {name: told[name] for name in ("Python", "torch", "gloo", "results", "free")} == {
        **dict.fromkeys(("Python", "torch", "gloo", "results"), "ok"),
        "free": told["free"],
    }
    assert lines[-1].startswith("0 failed, ")
    assert not (tmp_path / "results").exists()  # the checks create no files


@pytest.mark.slow
def test_processes_that_cannot_meet_are_told() -> None:
    said = doctor._all_reduce("no_such0")
    assert said is not None
    assert "no_such0" in said


def test_an_older_torch_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor, "TORCH", (99, 0))
    [finding] = doctor.torch()
    assert finding.level == "failed"
    assert "must be torch 99.0 or newer" in finding.what


def test_without_slurm_nothing_is_wrong(bin_only: Path) -> None:
    [finding] = doctor.slurm()
    assert finding.level == "absent"
    assert "launcher=local" in finding.what


def test_a_slurm_that_does_not_answer(bin_only: Path) -> None:
    command(bin_only / "sbatch", "echo slurm 22.05.8")
    command(bin_only / "sinfo", "echo 'sinfo: error: Unable to contact slurm controller' >&2; exit 1")
    first, second = doctor.slurm()
    assert first == Finding("ok", "SLURM: slurm 22.05.8")
    assert (second.level, second.what) == ("failed", "sinfo: Unable to contact slurm controller")
    assert "launcher=local" in second.remedy


def test_a_slurm_without_accounting(bin_only: Path) -> None:
    command(bin_only / "sbatch", "echo slurm 22.05.8")
    command(bin_only / "sinfo", "echo 'main*: 4 nodes idle'; echo 'other: 1 nodes down'")
    command(bin_only / "squeue", "exit 0")
    command(bin_only / "sacct", "echo 'Slurm accounting storage is disabled' >&2; exit 1")
    found = list(doctor.slurm())
    assert "partitions: main*: 4 nodes idle, other: 1 nodes down" in [finding.what for finding in found]
    assert levels(iter(found))["sacct"] == "absent"
    assert {finding.level for finding in found} == {"ok", "absent"}


def test_data_sets_are_found_where_they_lie(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DISTSGD_DATA", str(tmp_path))
    folder = tmp_path / "cifar-100-binary"
    folder.mkdir()
    for name in ("train.bin", "test.bin"):
        (folder / name).touch()
    found = {finding.what: finding for finding in doctor.data_sets()}
    assert found[f"dataset cifar100: {folder}"].level == "ok"
    [missing] = [finding for what, finding in found.items() if what.startswith("dataset cifar10:")]
    assert missing.level == "absent"
    assert "dataset.download=true" in missing.remedy


def test_a_name_that_resolves_to_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "no-such-host.invalid")
    [finding] = doctor.host_name()
    assert finding.level == "warning"
    assert "/etc/hosts" in finding.remedy


def test_results_that_cannot_be_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "file").touch()
    [finding] = doctor.results(tmp_path / "file")
    assert finding.level == "failed"
    monkeypatch.setattr(doctor, "LITTLE_DISK", 1e30)
    written, room = doctor.results(tmp_path)
    assert written.level == "ok"
    assert room.level == "warning"
    assert os.listdir(tmp_path / "runs") == []  # noqa: PTH208


def test_what_fails_shows_in_the_exit_status(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    for check in ("torch", "gloo", "slurm", "data_sets", "host_name"):
        monkeypatch.setattr(doctor, check, lambda: iter([Finding("warning", "odd", "mend it")]))
    for check in ("left_over", "cores", "memory", "shared_memory", "open_files", "temporary_folder", "addresses"):
        monkeypatch.setattr(surroundings, check, lambda: iter([]))
    monkeypatch.setattr(doctor, "python", lambda: iter([Finding("failed", "broken")]))
    assert doctor.examine(tmp_path) == 1
    out = capsys.readouterr().out
    assert "warning  odd\n         -> mend it\n" in out
    assert out.endswith("1 failed, 5 warnings\n")


CUDA_13 = ["sm_75", "sm_80", "sm_86", "sm_90", "sm_100", "sm_120"]
CUDA_12_6 = ["sm_50", "sm_60", "sm_70", "sm_75", "sm_80", "sm_86", "sm_90"]


@pytest.mark.parametrize(
    ("kernels", "cards", "remedy"),
    [
        (CUDA_13, [(7, 0)], "whl/cu126"),
        (CUDA_13, [(8, 0), (6, 1)], "whl/cu126"),
        (CUDA_13, [(3, 7)], "use other GPUs"),
        (CUDA_13, [(8, 9), (10, 3)], None),
        (CUDA_12_6, [(7, 0)], None),
        (CUDA_12_6, [(12, 0)], "CUDA 13"),
        (["sm_90", "compute_90"], [(12, 0)], None),
        (["sm_100a"], [(10, 3)], "CUDA 13"),
        (["gfx90a", "gfx942"], [(9, 0)], None),
        (["gfx942"], [(9, 0)], "ROCm build of torch for gfx90a"),
        (["sm_80", "sm_90"], [(8, 7)], "build"),
    ],
)
def test_a_gpu_is_approved_only_if_torch_has_kernels_for_it(kernels, cards, remedy, monkeypatch):
    monkeypatch.setattr("torch.cuda.device_count", lambda: len(cards))
    monkeypatch.setattr("torch.cuda.get_device_capability", cards.__getitem__)
    monkeypatch.setattr("torch.cuda.get_device_name", "card {}".format)
    monkeypatch.setattr("torch.cuda.get_arch_list", lambda: kernels)
    monkeypatch.setattr("torch.cuda.get_device_properties", lambda _: SimpleNamespace(gcnArchName="gfx90a:xnack-"))
    monkeypatch.setattr("torch.version.cuda", "12.6")
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    monkeypatch.setattr("torch.distributed.is_nccl_available", lambda: False)
    [finding] = [each for each in doctor.torch() if each.what.startswith("GPUs")]
    assert finding.level == ("failed" if remedy else "ok")
    assert (remedy or "card 0") in " ".join(finding.lines())


def test_no_build_is_named_that_has_no_kernels_either(monkeypatch):
    monkeypatch.setattr("platform.machine", lambda: "aarch64")
    monkeypatch.setattr("torch.cuda.get_device_capability", lambda _: (7, 5))
    monkeypatch.setattr("torch.cuda.get_device_name", lambda _: "T4G")
    monkeypatch.setattr("torch.cuda.get_arch_list", lambda: ["sm_80", "sm_90"])
    assert without_kernels(0)[1].startswith("no published build")
