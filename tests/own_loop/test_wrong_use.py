"""Wrong use gets one clear sentence, and never a silent hang."""

import gc
import os
import pickle
import threading
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from commandline import until
from loops import loss_of, network, on_ranks, sgd, train, wrapped
from refusals import refused

from distsgd import DistributedOptimizer
from distsgd.algorithms.diloco import DiLoCo
from distsgd.algorithms.sgp import SGP
from distsgd.algorithms.stepwise import Stepwise
from distsgd.algorithms.topologies import ring
from distsgd.errors import LoopError
from distsgd.own_loop.diagnosis.checks import differences
from distsgd.own_loop.method import make_method
from distsgd.own_loop.ranks import watch


def impatient():
    return mock.patch.multiple(watch, BEAT_S=0.02, PATIENCE_S=0.1)


def method(name, topology=None, compression=None, **settings):
    return make_method(name, settings, topology, compression, workers=4, steps_per_epoch=None)


@pytest.mark.parametrize("variable", ["WORLD_SIZE", "SLURM_STEP_NUM_TASKS"])
def test_no_process_group(variable, monkeypatch):
    monkeypatch.setenv(variable, "2")
    with pytest.raises(LoopError, match="init_process_group"):
        wrapped("diloco")


def test_swapped_arguments():
    with refused("optimizer", "Sequential"):
        DistributedOptimizer(model := network(), sgd(model), "diloco")


@pytest.mark.parametrize(
    ("name", "settings", "key", "hint"),
    [
        ("DiLoCo", {}, "method", "did you mean diloco"),
        (DiLoCo, {}, "method", "instance"),
        (DiLoCo(), {"period": 3}, "period", "DiLoCo(...)"),
        ("allreduce", {"algorithm": "diloco"}, "algorithm", "method="),
        ("downpour", {}, "method", "parameter server"),
        ("diloco", {"perid": 3}, "algorithm.perid", "did you mean period"),
        ("diloco", {"period": "3"}, "algorithm.period", "whole number"),
        ("allreduce", {"by_speed": True}, "by_speed", "use local_sgd, diloco"),
        ("diloco", {"by_speed": "yes"}, "by_speed", "True or False"),
        ("diloco", {"base": {"by_speed": True}, "period": 2}, "period", "nothing to skip"),
        (DiLoCo(), {"by_speed": True}, "by_speed", "base=LocalSteps(by_speed=True)"),
        ("diloco", {"topology": "ring"}, "topology", "uses no topology"),
        ("diloco", {"compression": {"kept": 0.1}}, "compression", '"name"'),
        ("post_local_sgd", {"period": 3}, "period", 'then={"period": 3}'),
        ("sgp", {"compression": "int8"}, "compression", "sends parameters"),
        ("sgp", {"topology": ring(3)}, "topology", "4 are training"),
        ("two_then_one_peer_sgp", {}, "topology", "steps_per_epoch"),
    ],
)
def test_wrong_settings(name, settings, key, hint):
    with refused(key, mentions=hint):
        method(name, **settings)


def test_only_methods_that_work_here_are_suggested():
    with refused("method", mentions="adpsgd") as caught:
        method("downpur")
    assert "downpour" not in str(caught.value)


@pytest.mark.parametrize(
    ("name", "settings", "expected"),
    [
        ("diloco", {}, ("SGP", "DiLoCo")),
        ("sgp", {"overlap": 1, "biased": True}, ("overlap=0, biased=False", "overlap=1, biased=True")),
    ],
)
def test_a_mismatch_names_only_what_differs(name, settings, expected):
    assert differences(method("sgp").description, method(name, **settings).description) == expected


def test_settings_in_all_their_forms():
    forms = ({"H": 3}, {"then": {"period": 3}}, {"then.period": 3}, {"then": DiLoCo(3)})
    assert [method("allreduce_then_diloco", **form).algorithm.then for form in forms] == [DiLoCo(3)] * 4
    assert method("diloco", compression={"name": "top_k", "kept": 0.5}).compression.kept == 0.5
    assert method(SGP()).description == method("sgp").description


@on_ranks(2)
def test_arguments_that_do_not_fit():
    with refused("optimizer.param_groups[0]", mentions="the model does not have"):
        DistributedOptimizer(sgd(network()), network(), "diloco")
    with refused("method", mentions="rank 0 has period=1, but rank 1 has period=2"):
        wrapped("diloco", period=1 + dist.get_rank())
    with refused("model", mentions="rank 1 has 3 "):
        wrapped("diloco", torch.nn.Linear(1 + dist.get_rank(), 1))
    with refused("method", "post_local_sgd", mentions="steps_per_epoch"):
        wrapped("post_local_sgd")
    with refused("optimizer", "SGD", mentions="momentum=0"):
        wrapped("qg_dsgdm")
    with pytest.warns(UserWarning, match=r"2\.weight, so they are never averaged"):
        wrapped("diloco", make=lambda model: sgd(model[0]))
    model, optimizer = wrapped("diloco")
    model.load_state_dict(network(seed=dist.get_rank()).state_dict())
    with refused("model", mentions="different weights"):
        train(model, optimizer, 1)


@on_ranks(2)
def test_calls_at_the_wrong_time():
    model = network()
    model[0].requires_grad_(False)
    _, optimizer = wrapped("diloco", model)
    with pytest.raises(LoopError, match=r"loss\.backward"):
        optimizer.step()
    train(model, optimizer, 1)
    with optimizer.averaged(), pytest.raises(LoopError, match="inside averaged"):
        optimizer.step()
    with pytest.raises(LoopError, match="state_dict"):
        pickle.dumps(optimizer)
    model[0].requires_grad_(True)
    with pytest.raises(LoopError, match="unfrozen"):
        train(model, optimizer, 1)
    optimizer.finish()
    with pytest.raises(LoopError, match="finished"):
        optimizer.step()
    with pytest.raises(LoopError, match="loss=loss"):
        train(*wrapped("lsgd"), 4)


@pytest.mark.parametrize("name", ["allreduce", "diloco"])
@on_ranks(2)
def test_freezing_a_layer_during_training(name):
    model, optimizer = wrapped(name)
    model[0].requires_grad_(False)
    with pytest.raises(LoopError, match="were frozen"):
        train(model, optimizer, 1)


@on_ranks(2)
def test_mistakes_that_would_change_the_result_in_silence():
    with pytest.warns(UserWarning, match="no steps"):
        wrapped("diloco")[1].finish()
    model, optimizer = wrapped("diloco")
    train(model, optimizer, 1)
    model.load_state_dict(network().state_dict())
    with pytest.warns(UserWarning, match="loaded during training"):
        train(model, optimizer, 1)
    model, optimizer = wrapped("allreduce")
    train(model, optimizer, 1)
    model[0].bias.data.fill_(dist.get_rank())
    with pytest.warns(UserWarning, match="drifted apart"), optimizer.averaged():
        assert (model[0].bias == 0.5).all()
    scaler = torch.amp.GradScaler("cpu")
    with optimizer.no_sync():
        scaler.scale(loss_of(model, 1)).backward()
    with pytest.raises(LoopError, match="outside no_sync"):
        scaler.step(optimizer)


def run_out_of_memory(_):
    raise torch.OutOfMemoryError


@pytest.mark.parametrize("steps", [0, 2])
@on_ranks(2)
def test_an_exception_in_a_backward_pass(steps):
    model, optimizer = wrapped("allreduce")
    train(model, optimizer, steps)
    with model[0].weight.register_hook(run_out_of_memory), pytest.raises(torch.OutOfMemoryError):
        train(model, optimizer, 1)
    for call in (optimizer.step, optimizer.step, loss_of(model, 0).backward):
        with pytest.raises(LoopError, match="interrupted a backward pass"):
            call()
        optimizer.zero_grad()
    optimizer = DistributedOptimizer(optimizer.optimizers, model)
    assert torch.equal(train(model, optimizer, range(steps, 5)), train(*wrapped("allreduce"), 5))


@dataclass
class Hasty(Stepwise):
    async def step(self, worker, s):
        s.x *= 1 - worker.lr
        s.x = worker.descend(s.x, await worker.gradient(s.x))


@on_ranks(2)
def test_a_method_that_does_too_much_before_its_gradient():
    model, optimizer = wrapped(Hasty())
    train(model, optimizer, 1)
    optimizer.param_groups[0]["lr"] /= 2
    with pytest.warns(UserWarning, match="last_lr"):
        train(model, optimizer, 1)
    with pytest.raises(LoopError, match="in place"):
        optimizer.state_dict()


@pytest.mark.parametrize("name", ["allreduce", "sgp", "diloco"])
@on_ranks(2)
def test_a_worker_that_stops_early_gets_an_error(name):
    with impatient():
        model, optimizer = wrapped(name)
        train(model, optimizer, 7)
        if dist.get_rank() == 0:
            with pytest.raises(LoopError, match=r"finish\(\) after step 7, but rank 1 went on to step 8"):
                optimizer.finish()
        train(model, optimizer, 1)


@on_ranks(2)
def test_asynchronous_workers_are_not_told_to_take_the_same_steps():
    model, optimizer = wrapped("adpsgd")
    train(model, optimizer, 1 + dist.get_rank())
    if dist.get_rank() == 0:
        with impatient(), pytest.raises(LoopError, match=r"called finish\(\); all ranks must call it$"):
            optimizer.state_dict(all_ranks=True)
    with mock.patch.object(watch, "BEAT_S", 60):  # only rank 0 notices
        optimizer.finish()


@on_ranks(2)
def test_only_one_rank_evaluates_at_the_end():
    with impatient():
        model, optimizer = wrapped("diloco")
        train(model, optimizer, 2)
        if dist.get_rank() == 0:
            with pytest.raises(LoopError, match="rank 1 exited after step 2"), optimizer.averaged():
                pass


@pytest.mark.parametrize("name", ["allreduce", "sgp", "diloco"])
@on_ranks(2)
def test_a_worker_says_whom_it_waits_for_and_goes_on_when_that_one_comes(name, tmp_path):
    def note(*arguments):
        if "in step 8, but rank 0 has only reached step 7" in arguments[-1]:
            (tmp_path / "said").touch()

    with impatient(), mock.patch.object(watch.log, "warning", note):
        model, optimizer = wrapped(name)
        train(model, optimizer, 7)
        if dist.get_rank() == 0:
            until((tmp_path / "said").exists, "rank 1 says whom it waits for")
        train(model, optimizer, 1)
        optimizer.finish()
    assert optimizer.stats()["steps"] == 8


@pytest.mark.slow  # on a busy machine, the first seven steps may miss this real time limit too
@pytest.mark.parametrize("name", ["allreduce", "sgp", "diloco"])
@on_ranks(2)
def test_a_worker_says_whom_it_waits_for_and_then_gives_up(name):
    with impatient(), mock.patch.object(watch.log, "warning") as warning:
        model, optimizer = wrapped(name, timeout_s=4)
        train(model, optimizer, 7)
        if dist.get_rank() == 1:
            with pytest.raises(LoopError, match="in step 8, but rank 0 has only reached step 7"):
                train(model, optimizer, 1)
            assert "in step 8, but rank 0 has only reached step 7" in warning.call_args.args[-1]
        dist.barrier()


@on_ranks(2)
def test_finish_leaves_no_thread_and_no_hook():
    model, optimizer = wrapped("allreduce")
    train(model, optimizer, 2)
    optimizer.finish()
    assert threading.active_count() == 1
    if dist.get_rank() == 0:
        loss_of(model, 0).backward()
        assert optimizer.stats()["bytes_sent"] == optimizer.stats()["allreduce_bytes"]


@pytest.mark.slow
@on_ranks(4)
def test_a_sweep_in_one_script_opens_no_more_files_and_repeats_its_results():
    def run(name, **settings):
        model, optimizer = wrapped(name, **settings)
        x = train(model, optimizer, 5)
        saved = first.state_dict(all_ranks=True)  # its groups now belong to another optimizer
        assert len(saved["distsgd"].get("other_ranks", ())) == (0 if dist.get_rank() else 3)
        optimizer.finish()
        return x.tolist()

    def sweep():
        run("adpsgd")
        results = [run("allreduce", worker="node"), run("sgp", overlap=1, merge="exact"), run("hier_avg")]
        for _ in range(2):  # an optimizer's finalizer keeps its parts alive during the first collection
            gc.collect()
        return results, len([*Path("/proc/self/fd").iterdir()])

    os.environ["GROUP_RANK"] = str(dist.get_rank() // 2)  # two nodes
    model, first = wrapped("diloco")
    train(model, first, 1)
    first.finish()
    assert sweep() == sweep()


def test_a_model_on_several_gpus_is_refused_with_the_commands_that_work():
    class OnSecondGpu(torch.nn.Parameter):
        device = torch.device("cuda:1")

    model = network()
    model[0].bias = OnSecondGpu(model[0].bias.data)
    with refused("model", mentions=["cuda:1", "device_map", "env CUDA_VISIBLE_DEVICES=0", "torchrun"]):
        wrapped("diloco", model)
