"""Tests `experiments doctor --gpu`, with CPUs standing in for GPUs."""

from types import SimpleNamespace

import pytest
from commands.commandline import type_in

from distsgd.runner.commands import gpu_numbers
from distsgd.runner.commands.gpu_numbers import numbers


def test_without_a_gpu_it_says_so(monkeypatch):
    monkeypatch.setattr("torch.cuda.device_count", lambda: 0)
    [finding] = numbers()
    assert (finding.level, finding.what) == ("failed", "methods on GPUs: torch finds no GPU")


def test_those_whose_numbers_follow_from_the_time_are_left_out():
    found = {*gpu_numbers.methods()}
    assert found >= {"allreduce", "sgp", "diloco", "choco", "slowmo_sgp", "post_local_sgd"}
    assert not found & {"osgp", "slowmo_osgp", "adpsgd", "easgd", "downpour"}


@pytest.mark.slow
@pytest.mark.multiproc
def test_methods_that_agree(monkeypatch, tmp_path):
    def run(command, **_):  # forks the command, which saves importing torch twice
        assert command[1:3] == ["-c", "from distsgd.runner.main import main; main()"]
        return type_in(*command[3:], cwd=tmp_path)

    monkeypatch.setattr(gpu_numbers, "subprocess", SimpleNamespace(run=run, DEVNULL=None))
    monkeypatch.setattr(gpu_numbers, "methods", lambda: ["allreduce", "sgp"])
    found = [*numbers("cpu")]
    assert [(finding.level, finding.what) for finding in found] == [
        ("ok", f"{method} computes the same on a GPU, gloo") for method in ("allreduce", "sgp")
    ]


def test_only_muon_may_differ_by_the_rounding_of_bfloat16(monkeypatch):
    ways = iter([{"muloco": 2.158732, "diloco": 2.158732}, {"muloco": 2.158998, "diloco": 2.158998}])  # from an H200
    monkeypatch.setattr(gpu_numbers, "methods", lambda: ["muloco", "diloco"])
    monkeypatch.setattr(gpu_numbers, "final_losses", lambda *_: next(ways))
    assert [finding.level for finding in numbers("cpu")] == ["ok", "failed"]


def test_what_differs_or_fails_is_told_with_its_numbers(monkeypatch):
    ways = iter(
        [{"sgp": 1.0, "diloco": "out of memory", "dpsgd": 0.5}, {"sgp": 1.1, "diloco": 1.0, "dpsgd": 0.5 + 1e-9}]
    )
    monkeypatch.setattr(gpu_numbers, "methods", lambda: ["sgp", "diloco", "dpsgd"])
    monkeypatch.setattr(gpu_numbers, "final_losses", lambda *_: next(ways))
    differs, failed, same = numbers("cpu")
    assert "sgp, gloo: its loss is 1.0 on a GPU, and 1.1 on a CPU" in differs.what
    assert "diloco on a GPU, gloo: has not finished: out of memory" in failed.what
    assert [differs.level, failed.level, same.level] == ["failed", "failed", "ok"]
