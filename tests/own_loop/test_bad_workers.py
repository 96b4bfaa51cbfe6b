"""A worker with NaN or absurd values is left out like a dead one, and gets the state of the others."""

import contextlib
import itertools
import math
import os
import time
import warnings
from functools import partial
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from loops import loss_of, network, of_all, on_ranks, stored, vector, wrapped
from small_pieces import small_pieces
from torch import nn

from distsgd.core.elastic import soundness, timing
from distsgd.core.elastic.guard import Guard
from distsgd.core.elastic.settings import PeerSettings
from distsgd.own_loop.script.flat_model import local

METHODS = [
    ("diloco", {"period": 2}),
    ("allreduce", {}),
    ("allreduce", {"compression": "power_sgd"}),
    ("local_sgd", {"period": 2, "compression": "top_k"}),
    ("streaming_diloco", {"period": 2, "compression": "int4"}),
    ("eager_diloco", {"period": 2}),
    ("sparseloco", {"period": 2}),
    ("error_reset", {"compression": "int8"}),
    ("sparta", {"share": 0.5}),
    ("osgp", {}),
    ("dpsgd", {"topology": "ring"}),
    ("noloco", {"period": 2}),
]


@contextlib.contextmanager
def listening():
    """Yield the list of what this worker says."""
    said = []

    def say(_, text):
        said.append(text)

    with (
        mock.patch.dict(os.environ, GLOO_SOCKET_IFNAME="lo"),
        mock.patch.object(timing, "LONGEST_BEAT_S", 0.02),
        mock.patch.multiple(PeerSettings, say=say, say_soon=say),
    ):
        yield said


def elastic(folder, method="diloco", model=None, **settings):
    return wrapped(method, model, elastic=folder, detection_s=60, **settings)


def take_step(model, optimizer, step, factor=1.0):
    (factor * loss_of(model, step)).backward()
    optimizer.step()
    optimizer.zero_grad()


def is_sound(*tensors):
    return all(bool((local(each).abs() < 20).all()) for each in tensors)


def misses_a_worker(team):
    """Only the first process of a worker sees who waits to be admitted."""
    is_short = len(team.view.members) < team.settings.size
    return team.local.rank == 0 and team.is_member and is_short and not team.waiting()


def until_return(optimizer, folder, is_culprit, *shared):
    """Yield steps until a few after the culprit's return. A file tells all workers where to stop."""
    end, deadline_s, life = folder / "end", time.monotonic() + 120, None
    for step in optimizer.steps(10**6, *shared):
        assert time.monotonic() < deadline_s
        transport = optimizer._participant._loop.transport
        if is_culprit and transport is not (life := life or transport) and not end.is_symlink():
            end.symlink_to(str(step + 12))
        if end.is_symlink() and step >= int(end.readlink().name):
            return
        while misses_a_worker(transport.membership) and not end.is_symlink():  # a long run would diverge by itself
            assert time.monotonic() < deadline_s
            time.sleep(0.005)
        yield step


def survive(folder, method, settings, culprit, bad_step, factor, model=None):
    """`culprit` is a process. Its worker must return, and nothing bad may show up elsewhere."""
    with listening() as said:
        model, optimizer = elastic(folder, method, model, **settings)
        is_culprit, worker = dist.get_rank() == culprit, culprit * optimizer.workers // dist.get_world_size()
        factors = {bad_step: factor} if is_culprit else {}
        for step in until_return(optimizer, folder, is_culprit):
            take_step(model, optimizer, step, factors.pop(step, 1.0))
            assert optimizer.rank == worker or is_sound(*model.parameters()), (method, step)
        assert is_sound(*model.parameters(), *(each["momentum_buffer"] for each in optimizer.state.values())), method
        optimizer.finish()
    assert len(of_all(vector(model)).unique(dim=0)) == 1
    what = "had NaN" if math.isnan(factor) else "had a value"
    assert any((what if optimizer.rank == worker else f"worker {worker} {what}") in each for each in said), said
    assert {rank for rank, *_ in optimizer._participant._stepper.worker.missed.absences} <= {worker}
    assert optimizer.stats()["steps_lost"] or (method in ("osgp", "dpsgd", "noloco") and optimizer.workers > 2)


@pytest.mark.slow
@on_ranks(3)
def test_each_kind_of_method_leaves_out_a_bad_worker(tmp_path):
    cases = zip(METHODS, itertools.cycle([0, 2, 1]), itertools.cycle([0, 3, 3, 0]), itertools.cycle([math.nan, 1e8]))
    for number, (method, *case) in enumerate(cases):
        with small_pieces(shrink=128 if number < 2 else 1):
            survive(tmp_path / str(number), *method, *case)


@pytest.mark.slow
@on_ranks(2)
def test_two_workers_find_the_culprit_in_their_first_round(tmp_path):
    for number, factor in {0: 1e8, 1: math.nan, 4: 1e30, 10: 1e8}.items():
        survive(tmp_path / str(number), *METHODS[number], 0, 0, factor)


@pytest.mark.slow
@on_ranks(4)
def test_one_bad_process_takes_its_whole_worker_out(tmp_path):
    from torch.distributed.fsdp import fully_shard

    group = dist.new_subgroups(2)[0]
    for number, (index, is_sharded) in enumerate(itertools.product((1, 4), (False, True))):
        (method, settings), model, worker = METHODS[index], network(), group
        if is_sharded:
            fully_shard(model, mesh=(worker := dist.device_mesh.DeviceMesh.from_group(group, "cpu")))
        survive(tmp_path / str(number), method, settings | {"worker": worker}, 3 - number, 2, math.nan, model)


@pytest.mark.slow
@on_ranks(4)
def test_a_bad_worker_sends_nothing_if_its_first_process_can_ask_nobody(tmp_path):
    group, ask = dist.new_subgroups(2)[0], Guard._ask

    def cut_off(guard, name, step, ranks):
        if dist.get_rank() == 2 and guard._latest[name][1].has_nan:
            team = guard.membership
            team.links.send(team.view.members[0], ("leaves",), ["left"])
            team.leave_out([team.name])
        return ask(guard, name, step, ranks)

    for method, settings in METHODS[:2]:
        with listening(), mock.patch.object(Guard, "_ask", cut_off):
            model, optimizer = elastic(folder := tmp_path / method, method, worker=group, **settings)
            factors = {2: math.nan} if optimizer.rank else {}
            for step in until_return(optimizer, folder, dist.get_rank() == 2):
                take_step(model, optimizer, step, factors.pop(step, 1.0))
                assert optimizer.rank or is_sound(vector(model)), (method, step)
            optimizer.finish()
        assert is_sound(vector(model))


@pytest.mark.slow
@on_ranks(2)
def test_averages_and_checkpoints_in_the_middle_of_a_round_stay_sound(tmp_path):
    for call, name in itertools.product(("save", "finish"), ("weight", "running_var")):
        with listening():
            folder = tmp_path / call / name
            model, optimizer = elastic(folder, model=network(nn.BatchNorm1d(9)), period=50)
            for step in optimizer.steps(3):
                take_step(model, optimizer, step)
                if (step, optimizer.rank) == (2, 0):
                    getattr(model[1], name).data[-1] = math.nan
                if call == "save":
                    optimizer.save(folder / f"disk {optimizer.rank}")
            optimizer.finish()
        assert is_sound(*model.state_dict().values())
        assert len(of_all(vector(model)).unique(dim=0)) == 1
        if call == "save":
            assert [file.name for file in sorted(folder.glob("disk*/*.complete"))] == ["2.complete", "3.complete"]
            assert all(is_sound(*torch.load(folder / f"disk {rank}/model.pt").values()) for rank in (0, 1))


@on_ranks(2)
def test_with_by_speed_the_bad_round_counts_as_lost(tmp_path):
    with listening():
        model, optimizer = elastic(tmp_path, period=4, by_speed=True)
        for step in optimizer.steps(4):
            take_step(model, optimizer, step, math.nan if optimizer.rank else 1)
        optimizer.finish()
    assert is_sound(vector(model))
    assert optimizer.stats()["steps_lost"] == 4


@on_ranks(3)
def test_a_donor_hands_over_no_bad_statistics(tmp_path):
    with listening():
        model, optimizer = elastic(tmp_path, model=network(nn.BatchNorm1d(9)), period=2)
        for step in until_return(optimizer, tmp_path, optimizer.rank == 2):
            assert optimizer.rank == 0 or is_sound(model[1].running_var)
            if (step, optimizer.rank) == (0, 0):
                model[1].running_var[0] = math.nan
            take_step(model, optimizer, step, math.nan if (step, optimizer.rank) == (1, 2) else 1)
        optimizer.finish()
    assert is_sound(model[1].running_var)


@on_ranks(2)
def test_a_spoiled_checkpoint_loses_against_an_older_one(tmp_path):
    for factor, last in ((math.nan, 2), (1e8, 3)):  # before and after the worker has noticed
        with listening():
            model, optimizer = elastic(tmp_path / f"{factor}", period=2)
            for step in optimizer.steps(4):
                take_step(model, optimizer, step, factor if (step, optimizer.rank) == (2, 0) else 1)
                if step == (1 if optimizer.rank else last):
                    saved = stored(optimizer.state_dict())
            optimizer.finish()
            model, optimizer = elastic(tmp_path / f"{factor} again", period=2)
            optimizer.load_state_dict(saved)
            assert next(optimizer.steps(4)) == 2
            optimizer.finish()
        assert is_sound(vector(model))


@pytest.mark.slow
@on_ranks(2)
def test_an_overflow_is_left_to_the_scaler_unless_it_never_ends(tmp_path):
    for number, (compression, bad_steps) in enumerate([(None, range(0, 24, 2)), ("int8", [1]), (None, range(24))]):
        with listening():
            model, optimizer = elastic(tmp_path / str(number), "allreduce", compression=compression)
            scaler = torch.GradScaler("cpu", init_scale=2.0**20)
            for step in optimizer.steps(24, scaler):
                factor = math.inf if optimizer.rank and step in bad_steps else 1
                scaler.scale(factor * loss_of(model, step)).backward()
                scaler.step(optimizer)
                scaler.update()
                optimizer.zero_grad()
            optimizer.finish()
        assert is_sound(vector(model))
        assert (optimizer.stats()["steps_lost"] > 0) == (number == 2)
    assert optimizer.rank or scaler.get_scale() == 2.0 ** (20 - soundness.MOST_OVERFLOWS)


def lost_steps(folder, factors, clip, method="allreduce", has_scaler=False, **settings):
    """The last process multiplies its loss by these `factors`, by step."""
    with listening():
        model, optimizer = elastic(folder, method, **settings)
        scaler = torch.GradScaler("cpu", enabled=has_scaler)
        for step in optimizer.steps(12, scaler):
            factor = factors.get(step, 1) if dist.get_rank() == dist.get_world_size() - 1 else 1
            scaler.scale(factor * loss_of(model, step)).backward()
            scaler.unscale_(optimizer)
            clip(model.parameters())
            scaler.step(optimizer)
            scaler.update()
            optimizer.zero_grad()
        optimizer.finish()
    assert is_sound(vector(model))
    assert len(of_all(vector(model)).unique(dim=0)) == 1
    return optimizer.stats()["steps_lost"]


CLIP = partial(nn.utils.clip_grad_norm_, max_norm=1.0, foreach=True)
HARD = dict.fromkeys([0, *range(2, 2 + soundness.MOST_HARD_STEPS), 9], 1e6)
CLIPPING = {
    "foreach": {},
    "one by one": {"clip": partial(CLIP, foreach=False)},
    "by value": {"clip": partial(nn.utils.clip_grad_value_, clip_value=0.5)},
    "without effect": {"clip": partial(CLIP, max_norm=math.inf)},
    "with a scaler": {"has_scaler": True},
    "compressed": {"compression": "int8"},
    "local steps": {"method": "diloco", "period": 2},
}


@pytest.mark.slow_after_first
@pytest.mark.parametrize("kind", CLIPPING)
@on_ranks(2)
def test_hard_batches_exclude_nobody_who_clips(tmp_path, kind):
    assert not lost_steps(tmp_path, HARD, **{"clip": CLIP} | CLIPPING[kind])


@pytest.mark.slow
@on_ranks(4)
def test_a_hard_batch_in_one_process_leaves_its_worker_in(tmp_path):
    assert not lost_steps(tmp_path, HARD, CLIP, worker=dist.new_subgroups(2)[0])


@on_ranks(2)
def test_clipping_excuses_neither_nan_nor_lasting_garbage_and_unscaling_is_no_clipping(tmp_path):
    assert lost_steps(tmp_path / "nan", {3: math.nan}, CLIP)
    assert lost_steps(tmp_path / "lasting", dict.fromkeys(range(2, 3 + soundness.MOST_HARD_STEPS), 1e6), CLIP)
    assert lost_steps(tmp_path / "unscaled", {3: 1e6}, lambda _: None, has_scaler=True)


@on_ranks(2)
def test_if_all_diverge_they_say_so_and_end(tmp_path):
    for number, (index, delay) in enumerate([(0, 0), (1, 0), (8, 0), (0, 2)]):
        with listening() as said:
            model, optimizer = elastic(tmp_path / str(number), METHODS[index][0], **METHODS[index][1])
            for step in optimizer.steps(6):
                take_step(model, optimizer, step, math.nan if step > delay * optimizer.rank else 1)
            with warnings.catch_warnings(record=True, action="always") as warned:
                optimizer.finish()
        assert vector(model).isnan().all()
        if optimizer.rank or not delay:
            assert any("NaN" in str(each.message) for each in warned)
            assert sum("finds no worker without" in each for each in said) == 1
        assert delay or optimizer.stats()["steps_lost"] == 0


@pytest.mark.slow
@on_ranks(2)
def test_unusual_but_healthy_training_leaves_nobody_out(tmp_path):
    for method, has_mask in (("allreduce", False), ("eager_diloco", False), ("local_sgd", False), ("local_sgd", True)):
        with listening(), mock.patch.object(Guard, "_ask", autospec=True, side_effect=Guard._ask) as ask:
            model = network()
            model[0].bias.data[0] = -math.inf if has_mask else 0
            model, optimizer = elastic(tmp_path, method, model, **({} if method == "allreduce" else {"period": 2}))
            for step in optimizer.steps(12):
                optimizer.param_groups[0]["lr"] = 0.0001 * (step // 2) ** 3
                if optimizer.rank and step in (2, 3):
                    optimizer.skip()
                else:
                    take_step(model, optimizer, step, 100 if (step, optimizer.rank) == (6, 0) else 1)
            optimizer.finish()
        assert optimizer.stats()["steps_lost"] == 0
        assert has_mask or ask.call_count <= 2


@pytest.mark.parametrize(
    ("values", "left_out"),
    [
        ([2, 19], []),
        ([2, -21], [1]),
        ([1e-9, 0.9], []),
        ([0, 500], []),
        ([1, 1e9, 1e9], [1, 2]),
        ([1, math.inf, math.nan], [1, 2]),
        ([1e30, math.nan], [1]),
        ([math.inf, -math.inf], []),
        ([math.nan, math.nan], []),
    ],
)
def test_the_rule(values, left_out):
    sizes = [soundness.size_of([torch.zeros(3).half(), torch.tensor([0.0, each]), torch.tensor(99)]) for each in values]
    found = [soundness.fault_of(own, sizes[:i] + sizes[i + 1 :], soundness.WEIGHTS, 0) for i, own in enumerate(sizes)]
    assert [rank for rank, fault in enumerate(found) if fault] == left_out
