"""Trainings and checkpoints in a bucket of a real S3 server."""

import errno
import logging
import multiprocessing
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from fractions import Fraction
from pathlib import Path
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from buckets import *  # noqa: F403
from loops import network, on_ranks, train, vector, wrapped
from memory.live_bytes import can_count
from memory.worker_life import _started, _train, adamw, phases
from rank_pool import run_processes, serve
from refusals import refused
from test_checkpoint_folder import diloco, script
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard

from distsgd.core.elastic import timing
from distsgd.core.meeting import bucket
from distsgd.core.meeting.bucket import Bucket
from distsgd.core.network import dialling
from distsgd.errors import LoopError
from distsgd.own_loop.elastic import membership
from distsgd.own_loop.storage.bucket_saves import BucketSaves

NEVER = 10**9


@pytest.fixture(autouse=True)
def _quick(monkeypatch, tmp_path):
    monkeypatch.setattr("distsgd.core.meeting.bucket.RETRIES", 0)
    monkeypatch.setattr(Bucket, "poll_s", 0.05)
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def variables(server):
    return server.environment | {"GLOO_SOCKET_IFNAME": "lo"}


def alone(place):
    return diloco(elastic=place, rank=0, workers=1)


def go_on(model, optimizer, total):
    return train(model, optimizer, optimizer.steps(total), [optimizer.rank])


def loaded_step(place, folder):
    _, optimizer = alone(place)
    optimizer.load(folder)
    return optimizer.stats()["steps"]


def ranks_in(url):
    return sorted(name for key in Bucket(url).sizes("") if (name := key.rpartition("/")[2]).startswith("rank"))


@pytest.mark.gate
@on_ranks(2)
def test_a_script_resumes_bit_for_bit_without_pickle(url, variables):
    os.environ.update(variables)
    for method, settings in {"streaming_diloco": {"period": 4, "compression": "int4"}, "allreduce": {}}.items():
        with mock.patch.multiple(torch, load=None, save=None):
            has_resumed, *whole = script(f"{url}/{method}", method, settings, seed=0, stop=8)
            script(f"{url}/{method}", method, settings, seed=0, stop=4)
            assert script(f"{url}/{method}", method, settings, seed=5, stop=8) == (True, *whole)
        assert (has_resumed, ranks_in(f"{url}/{method}")) == (False, ["rank0", "rank1"])


@pytest.mark.parametrize(("is_elastic", "is_sharded", "uploads"), [(False, True, 4), (True, True, 2), (True, False, 1)])
@on_ranks(4)
def test_workers_of_several_processes(url, variables, tmp_path, is_elastic, is_sharded, uploads):
    os.environ.update(variables)
    mesh = init_device_mesh("cpu", (2, 2), mesh_dim_names=("workers", "shards"))["shards"]
    results = []
    for has_saved in (False, True):
        model = fully_shard(network(), mesh=mesh) if is_sharded else network()
        model, optimizer = wrapped("allreduce", model, worker=mesh, elastic=is_elastic and tmp_path)
        assert optimizer.load(url) == has_saved
        go_on(model, optimizer, 3)
        with mock.patch.object(BucketSaves, "write", autospec=True, side_effect=BucketSaves.write) as write:
            optimizer.save(url)
            results.append(go_on(model, optimizer, 5))
            optimizer.finish()
            optimizer.save(f"{url}-final")
        assert write.call_count == 2 * (dist.get_rank() < uploads)
        dist.barrier()
    assert torch.equal(*results)


def peaks_with(url, variables):
    os.environ.update(variables)
    if not can_count():
        return None
    for _ in range(2):  # the first warms up
        with phases() as (peaks, end):
            model, optimizer = _started(Path(), adamw, {"method": "local_sgd", "period": 2}, is_filled=True)
            _train(model, optimizer, 3)
            optimizer.save(url)
            end("save")
            assert optimizer.load(url)
            end("going back")
            optimizer.finish()
            del model, optimizer
    return peaks


@pytest.mark.multiproc
def test_saving_and_going_back_take_no_second_state(url, variables):
    [peaks] = run_processes(peaks_with, 1, url, variables, fresh=True)
    if peaks is None:
        pytest.skip("tensors are not allocated by glibc 2.33 or later")
    assert max(peaks.values()) <= 4.3, peaks


def test_the_newer_of_disk_and_bucket_wins_and_either_may_fail(proxy, url, caplog):
    (model, optimizer), healthy = alone(url), proxy.answer
    full_disk = mock.patch.object(os, "fsync", side_effect=OSError(errno.ENOSPC, "full"))
    go_on(model, optimizer, 1)
    optimizer.save("checkpoints")
    go_on(model, optimizer, 2)
    with full_disk:
        optimizer.save("checkpoints")
    assert loaded_step(url, "checkpoints") == 2
    for step, failing in {3: "parts", 4: "complete"}.items():
        go_on(model, optimizer, step)
        proxy.answer = lambda request, failing=failing: None if failing in request.path else request.forward()
        optimizer.save("checkpoints")
        proxy.answer = healthy
        assert (loaded_step(url, "checkpoints"), loaded_step(url, f"{url}/saved/checkpoints")) == (step, 2)
    assert caplog.text.count("COULD NOT SAVE") == 3
    go_on(model, optimizer, 5)
    optimizer.save("checkpoints")
    shutil.rmtree("checkpoints")
    assert (loaded_step(url, Path.cwd() / "checkpoints"), ranks_in(url)) == (5, ["rank0"])
    assert loaded_step(url, "other/checkpoints") == 0
    assert f"To resume from {url}/saved/checkpoints" in caplog.text
    optimizer.finish()
    with full_disk, pytest.raises(LoopError, match="full"):  # no later save would make up for it
        optimizer.save("checkpoints")


def test_the_training_goes_on_during_uploads_and_the_newest_of_each_folder_follows(proxy, url, caplog):
    def held(request):
        if "parts" in request.path:
            has_begun.set()
            assert is_free.wait(60)
        return request.forward()

    (model, optimizer), has_begun, is_free, weights = alone(url), threading.Event(), threading.Event(), {}
    proxy.answer = held
    for step in optimizer.steps(5):
        train(model, optimizer, [step], [0])
        for name in {0: ["last"], 1: ["best", "last"], 3: ["last"]}.get(step, ()):
            optimizer.save(f"{url}/{name}")
            weights[name] = vector(model)
        assert has_begun.wait(60)
    assert BucketSaves(Bucket(f"{url}/last")).newest().number == -1
    assert f"does not upload step 2 to {url}/last, because a newer one is due" in caplog.text
    is_free.set()
    optimizer.finish()
    for name, saved in weights.items():
        model, optimizer = alone("team")
        assert optimizer.load(f"{url}/{name}")
        assert torch.equal(vector(model), saved)


EXITS_DURING_AN_UPLOAD = """
import sys, time, torch, distsgd
from distsgd.own_loop.storage.bucket_saves import BucketSaves
write = BucketSaves.write_pieces
BucketSaves.write_pieces = lambda *arguments: (time.sleep(1), write(*arguments))
model = torch.nn.Linear(2, 2)
inner = torch.optim.SGD(model.parameters())
optimizer = distsgd.DistributedOptimizer(inner, model, "local_sgd", elastic=True, rank=0, workers=1)
for step in optimizer.steps(10):
    model(torch.ones(2)).sum().backward()
    optimizer.step()
    optimizer.save(sys.argv[1])
    break
"""


@pytest.mark.slow
def test_a_script_that_ends_without_finish_waits_for_its_upload(url, variables):
    subprocess.run([sys.executable, "-c", EXITS_DURING_AN_UPLOAD, url], env=os.environ | variables, check=True)
    assert BucketSaves(Bucket(url)).newest().number == 1


def test_a_worker_that_has_left_after_a_signal_still_uploads(url):
    def stop(*_):
        optimizer.save(f"{url}/saved")
        raise InterruptedError

    (model, optimizer), before = alone("team"), signal.signal(signal.SIGINT, stop)
    with pytest.raises(InterruptedError):  # noqa: PT012
        for step in optimizer.steps(5):
            signal.raise_signal(signal.SIGINT)
            team = optimizer._participant._loop.transport.membership
            team._check_wait(timing.HURRIED_S + 1, "a mean")
            assert not team.is_member
            train(model, optimizer, [step], [0])
    signal.signal(signal.SIGINT, before)
    optimizer._participant._stepper.close()
    assert BucketSaves(Bucket(f"{url}/saved")).newest().number == 1


@pytest.mark.parametrize("case", ["they live", "they die", "they lack an object"])
def test_a_worker_downloads_the_checkpoint_only_if_the_living_cannot_replace_it(url, case, monkeypatch):
    def first_worker():
        for step in first.steps(NEVER):
            train(model, first, [step], [0])
            time.sleep(0.01)
            if must_stop.is_set():
                break
        first._participant._stepper.close()

    monkeypatch.setattr(timing, "SHORTEST_DEATH_S", 0.5)
    (model, first), must_stop = diloco(elastic=url, rank=0, workers=2, detection_s=3), threading.Event()
    objects = [torch.GradScaler("cpu")] * (case == "they lack an object")
    with mock.patch.object(timing, "START_S", 0):
        go_on(model, first, 3)
    first.save("first", *objects)
    shutil.rmtree("first")
    with (
        ThreadPoolExecutor() as pool,
        mock.patch.object(BucketSaves, "read", autospec=True, side_effect=BucketSaves.read) as read,
    ):
        running = pool.submit(first_worker)
        try:
            _, second = diloco(elastic=url, rank=1, workers=2, detection_s=3)
            assert second.load("first", *objects)
            assert read.call_count == 0
            if case == "they die":
                must_stop.set()
                running.result()
                monkeypatch.setattr(timing, "START_S", 0)
            step = next(second.steps(NEVER))
            second._participant._stepper.close()
        finally:
            must_stop.set()
    assert (read.call_count, step == 3) == (case != "they live", case == "they die")


def test_an_older_state_never_replaces_a_newer_one(url, caplog):
    for step in (4, 2):
        model, optimizer = alone("team")
        go_on(model, optimizer, step)
        optimizer.save(url)
        optimizer.finish()
    assert loaded_step("team", url) == 4
    assert "DOES NOT SAVE step 2" in caplog.text


def test_wrong_places_and_states_are_refused(url):
    _, optimizer = diloco()
    for wrong in ("s3://missing/run", Path(url), "tcp://127.0.0.1:1"):
        for call in (optimizer.save, optimizer.load):
            with refused("folder"):
                call(wrong)
    with pytest.raises(ValueError, match=r"fractions\.Fraction"):
        optimizer.save(url, mock.Mock(state_dict=lambda: Fraction(1, 3)))
    optimizer.save(url)
    Bucket(url).delete(max(Bucket(url).sizes("")))
    with refused("folder", mentions="is missing"):
        optimizer.load(url)


@pytest.mark.parametrize("saves", [False, True])
def test_a_training_that_never_saves_says_so_once(url, saves, monkeypatch, caplog):
    monkeypatch.setattr(timing, "UNSAVED_S", 0)
    model, optimizer = alone(url)
    if saves:
        optimizer.save("checkpoints")
    go_on(model, optimizer, 3)
    optimizer.finish()
    assert caplog.text.count(membership.UNSAVED) == (not saves)


def machine(url, variables, disk, rank, first, latest, last):
    """The manual's script, on a new disk, with all ports closed."""
    os.environ.update(variables, DISTSGD_SECRET="the secret of these tests")
    os.chdir(disk)
    logging.basicConfig(filename=disk.parent / "log", format="%(asctime)s %(message)s")
    bucket.LAST_SWEEP_S = 1
    dialling.connect = mock.Mock(side_effect=TimeoutError("timed out"))
    settings = {"period": 4, "compression": "int4", "elastic": url, "rank": rank, "workers": 3, "timeout_s": 120}
    model, optimizer = wrapped("streaming_diloco", network(seed=rank), **settings)
    optimizer.load("checkpoints")
    for step in optimizer.steps(NEVER):
        if step >= last.value:
            break
        first[rank], latest[rank] = min(first[rank], step), step
        train(model, optimizer, [step], [rank])
        if step % 4 == 3:
            optimizer.save("checkpoints")
    optimizer.finish()
    torch.save(vector(model), "final.pt")


@pytest.mark.multiproc
@pytest.mark.slow
def test_three_workers_without_a_port_survive_a_kill_an_outage_and_the_loss_of_all(server, url, variables, tmp_path):
    serve()
    context, running = multiprocessing.get_context("forkserver"), {}
    first, latest, last = context.RawArray("q", 3), context.RawArray("q", 3), context.RawValue("q", NEVER)

    def start(*ranks):
        for rank in ranks:
            (disk := tmp_path / str(rank)).mkdir()
            first[rank], latest[rank] = NEVER, 0
            running[rank] = context.Process(target=machine, args=(url, variables, disk, rank, first, latest, last))
            running[rank].start()

    def kill(*ranks):
        for rank in ranks:
            running[rank].kill()
            running.pop(rank).join()
            shutil.rmtree(tmp_path / str(rank))

    def until(holds):
        deadline_s = time.monotonic() + 120
        while not holds():
            assert all(each.is_alive() for each in running.values())
            assert time.monotonic() < deadline_s, (tmp_path / "log").read_text()
            time.sleep(0.05)

    def train_on():
        goal = max(latest) + 5
        until(lambda: all(latest[rank] >= goal for rank in running))
        return goal

    try:
        start(0, 1, 2)
        train_on()
        server.stop()
        until(lambda: (tmp_path / "log").read_text().count("cannot use the meeting place") >= 3)
        server.start()
        reached = train_on()
        assert "left" not in (tmp_path / "log").read_text()
        kill(0)
        start(0)
        later = train_on()
        assert first[0] >= reached
        kill(0, 1, 2)
        left_behind = Bucket(url).sizes("relay")
        start(0, 1, 2)
        train_on()
        assert min(first) >= later - 8 > 0
        last.value = max(latest) + 8
        for each in running.values():
            each.join(120)
        assert [each.exitcode for each in running.values()] == [0] * 3
        assert len({tuple(torch.load(tmp_path / f"{rank}/final.pt").tolist()) for rank in range(3)}) == 1
        assert not {*left_behind} & {*Bucket(url).sizes("relay")}
    finally:
        kill(*running)
