"""The method "auto". No test depends on a time: they set what the links and the steps are found to take."""

import logging
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from types import SimpleNamespace
from unittest import mock

import odd_optimizers as odd
import pytest
import torch
import torch.distributed as dist
from loops import loss_of, network, of_all, on_ranks, sgd, stored, train, vector, wrapped
from refusals import refused
from torch import nn

from distsgd import DistributedOptimizer
from distsgd.core import choosing
from distsgd.core.choosing import Choice, Facts
from distsgd.core.elastic import timing
from distsgd.core.layers import Layer
from distsgd.own_loop.auto import chooser, facts
from distsgd.own_loop.auto.costs import sample_of
from distsgd.own_loop.auto.links import Link, measure_link

FAST, SLOW, HOPELESS = Link(1e-5, 1e12, 2), Link(1.0, 500.0, 2), Link(1e4, 1e-3, 2)
TRIAL = chooser.TRIAL_STEPS
SPARSE = Choice("sparseloco", "sparse_2bit", period=4)


@contextmanager
def measuring(link, step_s=1.0, top_k_part=chooser.TRIAL_PART, **found):
    """Run all measurements, but replace their results. Yield the lines that are printed.

    By default, a trial with top_k is as long as any other.
    """

    def then(module, name, change):
        real = getattr(module, name)
        return mock.patch.object(module, name, lambda *given: (result := real(*given)) and change(result))

    said, steps = [], {"step_s": step_s, "speeds": found.pop("speeds", [1.0]), "measured_s": {}}
    with ExitStack() as stack:
        for patch in (
            then(chooser, "measure_link", lambda real: link._replace(workers=real.workers)),
            then(facts, "with_steps", lambda known: replace(known, **steps)),
            then(facts, "with_memory", lambda known: replace(known, **found)),
            then(facts, "with_costs", lambda x: replace(x, codec_s=dict.fromkeys(x.codec_s, 0.01), outer_s=0.0)),
            mock.patch.object(chooser, "TRIAL_S", 1e9),
            mock.patch.object(chooser, "TOP_K_PART", top_k_part),
            mock.patch.object(chooser, "log", mock.Mock(warning=lambda text, *parts: said.append(text % parts))),
            mock.patch.object(timing, "LONGEST_BEAT_S", 0.02),
            mock.patch.object(timing, "SHORTEST_DEATH_S", 0.1),
            mock.patch.dict(os.environ, GLOO_SOCKET_IFNAME="lo"),
        ):
            stack.enter_context(patch)
        yield said


def auto(model=None, make=sgd, **settings):
    return wrapped("auto", model, make, **{"total_steps": 100} | settings)


def are_equal(model):
    return len(of_all(vector(model)).unique(dim=0)) == 1


def loop(model, optimizer, total):
    for step in optimizer.steps(total):
        train(model, optimizer, [step], [optimizer.rank])


@on_ranks(3)
def test_on_fast_links_it_has_the_bits_of_ddp():
    with measuring(FAST) as said:
        model, optimizer = auto()
        train(model, optimizer, TRIAL - 1)
        assert optimizer.choice is None
        ours = train(model, optimizer, range(TRIAL - 1, 12))
    assert optimizer.choice == {"method": "allreduce"}
    assert len(said) == (dist.get_rank() == 0)
    ddp = nn.parallel.DistributedDataParallel(network())
    assert torch.equal(ours, train(ddp, sgd(ddp), 12))
    assert optimizer.stats()["bytes_sent"] == optimizer.stats()["allreduce_bytes"]


@on_ranks(2)
def test_real_measurements_give_all_workers_one_choice_and_leave_the_random_numbers_alone():
    model = network()
    before, (_, optimizer) = torch.get_rng_state(), auto(model)
    train(model, optimizer, 12)
    optimizer.finish()
    dist.all_gather_object(choices := [None, None], (optimizer.choice, optimizer.stats()["expected_step_s"]))
    assert choices[0] == choices[1]
    assert are_equal(model)
    assert torch.equal(before, torch.get_rng_state())


@pytest.mark.parametrize(("link", "total", "steps"), [(SLOW, 100, 3), (SLOW, 400, TRIAL), (FAST, 100, TRIAL)])
@on_ranks(2)
def test_a_short_run_spends_few_steps_on_a_trial_that_hardly_learns(link, total, steps):
    with measuring(link, top_k_part=chooser.TOP_K_PART):
        model, optimizer = auto(total_steps=total)
        train(model, optimizer, steps - 1)
        assert optimizer.choice is None
        train(model, optimizer, [steps - 1])
    assert optimizer.choice is not None


@on_ranks(2)
def test_the_printed_call_does_the_same():
    with measuring(SLOW) as said:
        first, chosen = auto()
        train(first, chosen, TRIAL)
    assert chosen.choice["period"] > 1
    assert TRIAL % chosen.choice["period"] == 0  # otherwise the first round would be shorter
    assert are_equal(first)
    dist.broadcast_object_list(said := said or [None])
    model = network()
    model.load_state_dict(dict(first.named_parameters()))
    (optimizer := sgd(model)).load_state_dict(stored(chosen.optimizers[0].state_dict()))
    explicit = eval(said[0].partition("The explicit call is ")[2], globals(), {"optimizer": optimizer, "model": model})
    assert torch.equal(train(first, chosen, range(8, 30)), train(model, explicit, range(8, 30)))


@pytest.mark.slow
@pytest.mark.parametrize("saved_at", [0, 3, TRIAL, TRIAL + 3])
@on_ranks(2)
def test_a_checkpoint_keeps_the_choice_also_on_other_links(tmp_path, saved_at):
    with measuring(SLOW):
        model, optimizer = auto()
        train(model, optimizer, saved_at)
        optimizer.save(tmp_path)
        whole = train(model, optimizer, range(saved_at, 25))
    with measuring(FAST):
        model, resumed = auto(network(seed=1))
        assert resumed.load(tmp_path)
        assert torch.equal(whole, train(model, resumed, range(saved_at, 25)))
    assert resumed.choice == optimizer.choice


def choosing_only(choice):
    return mock.patch.object(choosing, "ranked", lambda known: [choosing.estimate(choice, known)])


@pytest.mark.parametrize("choice", [Choice("sparseloco", "sparse_2bit", period=5), Choice("local_sgd", period=16)])
@on_ranks(2)
def test_rounds_end_at_the_multiples_of_the_period(choice):
    with measuring(SLOW), choosing_only(choice):
        model, optimizer = auto()
        train(model, optimizer, TRIAL)
        met = [
            train(model, optimizer, [step]).numel() and optimizer._participant._stepper.worker.met_at
            for step in range(TRIAL, 40)
        ]
    assert sorted({*met} - {0}) == [step for step in range(TRIAL + 1, 41) if step % choice.period == 0]


@pytest.mark.parametrize("repeats", [True, False])
@on_ranks(2)
def test_it_finds_out_whether_the_workers_repeat_each_other(repeats):
    with measuring(SLOW._replace(latency_s=0.001, bytes_per_s=2e4)) as said, choosing_only(SPARSE):
        model, optimizer = auto(nn.Linear(64, 64), lambda model: torch.optim.SGD(model.parameters(), 0.01))
        stream = torch.Generator().manual_seed(0 if repeats else dist.get_rank())
        for step in range(50):
            for parameter in model.parameters():
                parameter.grad = torch.randn(parameter.shape, generator=stream)
            optimizer.step()
            if step == TRIAL:
                first = optimizer.stats()
        later, state = optimizer.stats(), stored(optimizer.state_dict())
        (resumed := auto(nn.Linear(64, 64))[1]).load_state_dict(state)
    assert "machines_worth" not in first
    assert first["least_speedup"] < first["most_speedup"] <= min(2, 2.5 * first["least_speedup"])
    assert later["machines_worth"] == resumed.stats()["machines_worth"] == pytest.approx(1 if repeats else 2, abs=0.15)
    assert (later["most_speedup"] < first["most_speedup"]) if repeats else later["least_speedup"] > 1
    assert dist.get_rank() or ("HARDLY PAY" in said[1]) == repeats


@on_ranks(2)
def test_states_pass_to_the_explicit_call_but_not_back():
    with measuring(SLOW):
        model, optimizer = auto()
        train(model, optimizer, 11)
        other, explicit = wrapped(**optimizer.choice)
        explicit.load_state_dict(stored(optimizer.state_dict()))
        assert torch.equal(train(model, optimizer, range(11, 20)), train(other, explicit, range(11, 20)))
        with refused("state_dict", mentions="name that method"):
            auto()[1].load_state_dict(explicit.state_dict())


@on_ranks(2)
def test_it_times_more_steps_after_resuming_just_before_the_choice():
    with measuring(SLOW):
        model, optimizer = auto()
        train(model, optimizer, TRIAL - 1)
        optimizer.load_state_dict(stored(optimizer.state_dict()))
        train(model, optimizer, chooser.FEWEST_TRIAL_STEPS)
        assert optimizer.choice is None
        train(model, optimizer, 1)
        assert optimizer.choice


@on_ranks(2)
def test_it_says_where_machines_do_not_pay_and_where_memory_is_short():
    for link, found, words in [
        (HOPELESS, {}, "WILL NOT PAY"),
        (SLOW._replace(bytes_per_s=50.0), {"free_sizes": 0.1}, "more memory"),
    ]:
        with measuring(link, **found) as said:
            model, optimizer = auto()
            train(model, optimizer, TRIAL)
        assert dist.get_rank() or words in said[-1]
    assert optimizer.choice.keys() == {"method", "period"}


@pytest.mark.slow_after_first
@pytest.mark.parametrize("has_scaler", [False, True])
@on_ranks(2)
def test_long_steps_lead_from_a_compressed_trial_to_plain_allreduce_unless_scales_may_differ(has_scaler):
    with measuring(SLOW, step_s=1e3):
        model, optimizer = auto(nn.parallel.DistributedDataParallel(network()))
        scaler = torch.GradScaler("cpu", enabled=has_scaler)
        for step in range(12):
            overflows = has_scaler and (step, dist.get_rank()) == (1, 1)
            scaler.scale(loss_of(model, step) * (1e38 if overflows else 1)).backward()
            scaler.step(optimizer)
            scaler.update()
            optimizer.zero_grad(set_to_none=False)
    assert optimizer.choice == {"method": "allreduce"} | ({"compression": "int8"} if has_scaler else {})
    assert are_equal(model)


@on_ranks(2)
def test_an_optimizer_that_rebuilds_its_weights_only_gets_shared_gradients():
    from odd_optimizers import ScheduleFree

    with measuring(SLOW) as said:
        model, optimizer = auto(make=lambda model: ScheduleFree(model.parameters()))
        train(model, optimizer, 12)
    assert optimizer.choice["method"] == "allreduce"
    assert dist.get_rank() or "your optimizer" in said[0]
    assert are_equal(model)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["replicas", "shards", "elastic shards"])
@on_ranks(4)
def test_workers_of_two_processes(tmp_path, kind):
    from torch.distributed.fsdp import fully_shard

    mesh = dist.init_device_mesh("cpu", (2, 2), mesh_dim_names=("workers", "inside"))["inside"]
    with measuring(SLOW):
        model = network() if kind == "replicas" else fully_shard(network(), mesh=mesh)
        _, optimizer = auto(model, worker=mesh, elastic="elastic" in kind and tmp_path)
        loop(model, optimizer, 15)
        optimizer.finish()
    assert optimizer.choice["period"] > 1
    assert are_equal(model)


@pytest.mark.slow
@on_ranks(2)
def test_unequal_workers_go_by_speed_only_if_the_user_allows_it():
    for by_speed in (False, True):
        with measuring(FAST, speeds=[1.0, 3.0]):
            model, optimizer = auto(by_speed=by_speed)
            loop(model, optimizer, 30)
            optimizer.finish()
        assert optimizer.choice.get("by_speed", False) == by_speed
        assert are_equal(model)


@pytest.mark.slow
@pytest.mark.parametrize("link", [FAST, SLOW])
@on_ranks(2)
def test_elastic_changes_no_bit(tmp_path, link):
    results = []
    for elastic in (False, tmp_path):
        with measuring(link):
            model, optimizer = auto(elastic=elastic)
            loop(model, optimizer, 21)
            optimizer.finish()
        results.append((optimizer.choice, vector(model).tolist()))
    assert results[0] == results[1]


@pytest.mark.slow
@pytest.mark.parametrize("leaves_at", [2, 12])
def test_a_worker_that_returns_has_the_same_choice(tmp_path, leaves_at):
    """Worker 0 ends 30 steps after the other is back. If it is alone before the choice, it waits with that."""
    end, models = [10**9], [network() for _ in range(3)]

    def life(rank, model, until=None):
        _, optimizer = auto(model, elastic=tmp_path, rank=rank, workers=2, detection_s=30)
        for step in optimizer.steps(until or 10**9):
            if rank == 1 and not until:
                end[0] = min(end[0], step + 30)
            if step >= end[0]:
                optimizer.finish()
                break
            train(model, optimizer, [step], [rank])
        optimizer._participant._stepper.close()
        return optimizer.choice, vector(model).tolist()

    with measuring(SLOW), ThreadPoolExecutor() as pool:
        stays = pool.submit(life, 0, models[0])
        try:
            assert (life(1, models[1], leaves_at)[0] is None) == (leaves_at < TRIAL)
            assert life(1, models[2]) == stays.result()
        finally:
            end[0] = 0
    assert stays.result()[0]["period"] > 1


@pytest.mark.slow
@on_ranks(2)
def test_a_worker_may_join_in_the_step_in_which_the_agreement_is_measured(tmp_path):
    with measuring(SLOW), choosing_only(SPARSE):
        loop(*(saved := auto(elastic=tmp_path / "before")), 48)
        state = stored(saved[1].state_dict())
        saved[1].finish()
        model, optimizer = auto(elastic=tmp_path / "after")
        if dist.get_rank() == 0:
            optimizer.load_state_dict(state)
        loop(model, optimizer, 56)
        optimizer.finish()
    assert are_equal(model)
    assert "machines_worth" not in optimizer.stats()


def two_workers():
    return SimpleNamespace(row=(0,), has_one_link=False, rows_in=lambda table: [(rank,) for rank in table])


def test_steps_without_the_others_do_not_count_as_fast_communication():
    worker = mock.Mock(size=2, mesh=two_workers())
    worker.peers.table = lambda row: {0: torch.tensor(row), 1: torch.zeros(2)}
    known, alone = Facts(2, 100, 0, 0, 0, {}), [facts.Lap(step, step, step, 1, 0) for step in range(7)]
    assert facts.with_steps(known, worker, alone, Choice(), 2) is None
    laps = [*alone, facts.Lap(7, 7, 7, 0, 0), facts.Lap(8, 12, 8, 0, 0)]
    found = facts.with_steps(known, worker, laps, Choice(), 2)
    assert (found.step_s, found.measured_s) == (1, {Choice(): 5})


@pytest.mark.slow_after_first
@pytest.mark.parametrize("megabits", [1, 30, 1000, 100_000])
@pytest.mark.parametrize("latency_s", [1e-4, 0.1, 2])
def test_measuring_finds_a_link_s_rate_in_bounded_time(megabits, latency_s):
    passed = []

    def table(row):
        passed.append(latency_s / 2)
        return dict.fromkeys((0, 1), torch.tensor(row, dtype=torch.float64))

    peers = SimpleNamespace(table=table, mean=lambda x: passed.append(latency_s + 8e-6 * x.nbytes / megabits))
    worker = mock.Mock(
        peers=peers, mesh=two_workers(), **{"clock.now": lambda: sum(passed), "inner.flat.device": "cpu"}
    )
    link = measure_link(worker, 10**11, 1.0)
    assert sum(passed) < 20
    assert link.bytes_per_s < 1.01 * megabits * 1e6 / 8
    if megabits * latency_s < 200:  # otherwise the latency hides the bandwidth
        assert link == pytest.approx((latency_s, megabits * 1e6 / 8, 2), rel=0.02, abs=1e-4)


@on_ranks(2)
def test_a_later_ddp_wrapper_with_another_optimizer_s_parameters_keeps_plain_allreduce():
    with measuring(SLOW):
        model = network()
        optimizers = auto(model[:3])[1], sgd(model[3:])
        ddp = nn.parallel.DistributedDataParallel(model)
        for step in range(12):
            loss_of(ddp, step).backward()
            for each in optimizers:
                each.step()
                each.zero_grad()
    assert optimizers[0].choice == {"method": "allreduce"}
    assert are_equal(model)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("waits", [False, True])
@on_ranks(2)
def test_it_names_the_loop_s_own_collectives(waits):
    with measuring(SLOW) as said:
        model, optimizer = auto()
        for step in range(TRIAL):
            if waits:
                dist.all_reduce(torch.zeros(1))
            train(model, optimizer, [step])
    assert dist.get_rank() or ("your loop itself waits" in said[0]) == waits


def test_sparse_gradients_are_refused():
    with refused("model", mentions="diloco"):
        auto(nn.Embedding(4, 4, sparse=True))


def test_one_worker_trains_plainly_and_says_so(caplog):
    with caplog.at_level(logging.WARNING, "distsgd"):
        ours = train(*auto(), 12, [0])
    model = network()
    assert torch.equal(ours, train(model, sgd(model), 12, [0]))
    assert "only one worker" in caplog.text


@pytest.mark.parametrize(
    ("key", "value"),
    [*(("total_steps", each) for each in (None, 0, 2.5, True, "9")), ("period", 5), ("compression", "int8")],
)
def test_wrong_settings_are_refused(key, value):
    with refused(key, value):
        DistributedOptimizer(sgd(model := network()), model, "auto", **{"total_steps": 9, key: value})


@pytest.mark.parametrize("shapes", [[(50_000, 768), (768,)], [(64, 64)] * 5000, [(), (0, 3), (5,)], [(10**9,)]])
def test_the_timed_sample_stays_small_whatever_the_model(shapes):
    layers = [Layer("", torch.Size(shape), False) for shape in shapes]
    wanted = min(1 << 20, sum(each.shape.numel() for each in layers))
    assert wanted / 2 <= sum(each.shape.numel() for each in sample_of(layers, 1 << 20)) <= 1.01 * wanted


@on_ranks(2)
def test_only_an_optimizer_that_cannot_be_tested_gets_no_local_steps_and_the_reason_is_true():
    eight_bit = type("AdamW8bit", (odd.Plain,), {"__module__": "bitsandbytes.optim.adamw"})
    settings = SimpleNamespace(bits=8)
    manager = SimpleNamespace(tensors=[])
    for kind, helper, is_known in (eight_bit, manager, True), (odd.Plain, settings, True), (odd.Plain, manager, False):
        inner = kind((model := network()).parameters())
        inner.helper = helper
        with measuring(SLOW) as said:
            optimizer = DistributedOptimizer(inner, model, "auto", total_steps=20_000)
            train(model, optimizer, 4 * TRIAL)
        assert ("period" in optimizer.choice) == is_known
        assert dist.get_rank() or ("could not be tested" in str(said)) != is_known
        assert "same gradient" not in str(said)
        optimizer.finish()
