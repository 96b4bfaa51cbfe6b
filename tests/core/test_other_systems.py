"""What the library does on macOS, on Windows and on a torch that is newer than we have tested."""

import os
import platform
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest
import torch

import distsgd
from distsgd.core import resources, torch_shortcuts
from distsgd.core.elastic.rendezvous import is_dead
from distsgd.own_loop import bucket_saves
from distsgd.own_loop.idle_buckets import IdleBuckets


def test_windows_gets_one_sentence(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        with pytest.raises(ImportError, match="WSL 2"):
            distsgd.__getattr__("DistributedOptimizer")


def test_a_living_worker_is_told_from_a_dead_one_without_proc():
    with subprocess.Popen(["true"]) as ended:
        ended.wait()
    with mock.patch.object(Path, "exists", return_value=False):
        assert [is_dead({"machine": platform.node(), "pid": pid}) for pid in (os.getpid(), ended.pid)] == [False, True]


def test_calls_that_macos_lacks_have_a_fallback(monkeypatch):
    for name in ("posix_fallocate", "sched_getaffinity"):
        monkeypatch.delattr(os, name, raising=False)
    like = torch.empty(bucket_saves.MAPPED_BYTES, dtype=torch.uint8, device="meta")
    assert bucket_saves._mapped(like).shape == like.shape
    assert 1 <= resources.cores() <= os.cpu_count()


@pytest.mark.parametrize("is_tested", [True, False])
def test_an_untested_torch_keeps_ddps_buckets(is_tested, monkeypatch):
    monkeypatch.setattr(torch_shortcuts, "IS_TESTED", is_tested)
    memory = torch.zeros(8)
    ddp = mock.Mock(_lazy_init_ran=False, gradient_as_bucket_view=False, modules=list)
    ddp.reducer._get_zeros_like_grad_buckets.return_value = [mock.Mock(buffer=lambda: memory)]
    IdleBuckets(ddp, is_new=True)
    assert memory.untyped_storage().nbytes() == (0 if is_tested else 32)
