"""A method that changes its vectors in place gives the same numbers on real processes and on the virtual cluster."""

import json
import math
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import in_place
import pytest
import torch
from harness import SMALL, configure, run_processes, trajectories
from torch import Tensor

from distsgd.algorithms.topology import Mixing
from distsgd.core import torch_shortcuts
from distsgd.core.gossip import Mix
from distsgd.core.handles import Ready
from distsgd.core.vectors import as_it_is
from distsgd.runner.errors import RunFailedError
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.events.simulation import Simulation
from distsgd.runner.simulator.run import simulate

CPU = torch.device("cpu")
SYNCHRONOUS = ["InPlace", "MeanGradient", "MeanModel", "Neighbours", "Overlapped", "BeforeItIsRead", "Resent"]
VIRTUAL = ("launcher=simulated", "cluster=laptop", "problem.batched=false")


@cache
def composed(algorithm: str, *overrides: str) -> Config:
    samples = 8 * 2 * 8
    return configure(f"algorithm={algorithm}", *SMALL, "nodes=2", f"dataset.train_samples={samples}", *overrides)


def method(name: str, *overrides: str) -> Config:
    of = "async_sgd" if name == "Served" else "allreduce"
    budget = ("algorithm.budget=equal",) if name == "Served" else ()
    config = composed(of, "epochs=2", *budget, *overrides)
    return config | {"algorithm": {"_target_": f"in_place.{name}"}}


def virtually(config: Config) -> Tensor:
    simulation = Simulation(config, CPU)
    iterates: list[list[Tensor]] = [[] for _ in simulation.cluster.workers]
    try:
        simulation.run(lambda worker, x: iterates[worker.rank].append(x.clone()))
    finally:
        simulation.close()
    return torch.stack([torch.stack(each) for each in iterates])


@cache
def really() -> list[list[dict[str, Any]]]:
    return run_processes(trajectories, 2, [method(name) for name in SYNCHRONOUS])


@pytest.mark.slow_after_first
@pytest.mark.multiproc
@pytest.mark.parametrize("name", SYNCHRONOUS)
def test_both_runtimes_give_the_same_bits(name):
    on_processes = torch.stack([each[SYNCHRONOUS.index(name)]["iterates"] for each in really()])
    assert on_processes.isfinite().all()
    assert torch.equal(virtually(method(name, *VIRTUAL)), on_processes)


@pytest.mark.multiproc
def test_a_server_may_change_what_it_has_sent():
    on_processes = run_processes(trajectories, 3, [method("Served")])
    workers = torch.stack([each[0]["iterates"] for each in on_processes[:2]])
    assert torch.equal(virtually(method("Served", *VIRTUAL)), workers)


def evaluated(name: str, folder: Path, failures: str) -> list[str]:
    folder.mkdir()
    often = ("evaluation.every=0.25", "launcher.threads=1", "cluster.compute.seconds=1", f"failures.plan={failures}")
    simulate(method(name, *VIRTUAL, *often), folder, CPU)
    return (folder / "evaluations.jsonl").read_text().splitlines()


@pytest.mark.parametrize("failures", ["[]", "[{worker: 1, dies_at_s: 5.5, returns_at_s: 9.5}]"])
def test_evaluations_and_returning_workers_see_unmodified_snapshots(tmp_path, failures):
    changed = evaluated("InPlace", tmp_path / "changed", failures)
    assert len(changed) == 9
    assert changed == evaluated("Rebinding", tmp_path / "rebound", failures)


def refusal(name: str, *overrides: str) -> str:
    """Return the error message of a real or virtual run."""
    config = method(name, *overrides)
    try:
        virtually(config) if overrides else trajectories([config])
    except RunFailedError as error:
        return str(error)
    return "it did not fail"


@pytest.mark.multiproc
def test_a_change_of_a_vector_under_way_is_refused_with_its_line():
    source = Path(in_place.__file__)
    line = 1 + next(n for n, text in enumerate(source.read_text().splitlines()) if "# refused here" in text)
    told = refusal("UnderWay", *VIRTUAL)
    assert told.startswith(f"{source}, line {line}: ")
    assert run_processes(refusal, 2, "UnderWay") == [told] * 2


@pytest.mark.multiproc
def test_a_network_may_replace_its_buffers():
    network = {"model": {"_target_": "in_place.Counts"}}
    [[one], [other]] = run_processes(trajectories, 2, [composed("sgp", "epochs=1") | network])
    virtual = virtually(composed("sgp", "epochs=1", *VIRTUAL) | network)
    assert torch.equal(virtual, torch.stack([one["iterates"], other["iterates"]]))


@pytest.mark.multiproc
def test_a_mean_that_is_not_awaited_is_refused():
    told = refusal("Forgetful", *VIRTUAL)
    assert "without await" in told
    assert run_processes(refusal, 2, "Forgetful") == [told] * 2


def test_a_run_ends_with_what_was_yielded(tmp_path):
    simulate(method("AfterItsEnd", *VIRTUAL), tmp_path, CPU)
    last = json.loads((tmp_path / "evaluations.jsonl").read_text().splitlines()[-1])
    assert last["loss_mean_model"] != pytest.approx(math.log(10), abs=1e-4)  # of a network that is all 0


@pytest.mark.slow_after_first
@pytest.mark.parametrize("option", ["bmuf", "diloco", "eager_diloco", "noloco", "qsr", "slowmo", "streaming_diloco"])
def test_in_place_steps_do_not_change_the_start_of_a_block(option):
    config = configure(f"algorithm={option}", *SMALL, *VIRTUAL, "nodes=2", "gpus_per_node=1", "steps=20")
    told = []
    for base in ("BareStep", "BareStepInPlace"):
        base = {"_target_": f"in_place.{base}"}
        told.append(virtually(config | {"algorithm": {**config["algorithm"], "base": base}}))
    assert torch.equal(*told)


def test_a_subclass_that_works_in_place_does_not_change_the_anchors():
    config = configure("algorithm=hier_sasgd", *SMALL, *VIRTUAL, "nodes=4", "gpus_per_node=1", "steps=20")
    kinds = [{**config["algorithm"], "_target_": f"in_place.{kind}"} for kind in ("Shrinking", "ShrinkingInPlace")]
    assert torch.equal(*(virtually(config | {"algorithm": kind}) for kind in kinds))


def test_plain_copies_are_used_if_torch_lacks_copy_on_write(monkeypatch):
    config = method("Resent", *VIRTUAL)
    lazily = virtually(config)
    monkeypatch.setattr(torch_shortcuts, "HAS_LAZY_COPIES", False)
    assert torch.equal(virtually(config), lazily)


def test_a_snapshot_is_copy_on_write():
    x = torch.arange(6.0)
    a, b = as_it_is(x), as_it_is(x)
    assert torch._C._data_address(a) == torch._C._data_address(x)
    x.add_(1)
    b.mul_(2)
    assert a.tolist() == [0, 1, 2, 3, 4, 5]
    assert b.tolist() == [0, 2, 4, 6, 8, 10]


def test_no_thread_takes_over_memory_that_is_kept_shared():
    x, plain = torch.ones(3), torch.ones(3)
    copies, shared = [x, as_it_is(x)], torch._C._data_address(x)
    with torch_shortcuts.keep_shared([*copies, plain]):
        assert shared not in [each.data_ptr() for each in copies]  # otherwise the last copy would get it
    assert not torch._C._is_cow_tensor(plain)


def test_vectors_from_a_checkpoint_can_be_changed_in_place(tmp_path):
    torch.save(torch.ones(3), tmp_path / "x.pt")
    x = torch.load(tmp_path / "x.pt")
    kept = as_it_is(x)
    kept.mul_(2)  # with a lazy copy of such memory, the second change would crash Python
    x.add_(3)
    assert (x.tolist(), kept.tolist()) == ([4, 4, 4], [2, 2, 2])


def test_slices_and_external_memory_are_copied():
    row, lent = torch.ones(4, 3)[1], torch.from_numpy(torch.ones(3).numpy())
    for x in (row, lent):
        kept = as_it_is(x)
        x.zero_()
        assert kept.tolist() == [1, 1, 1]
        assert kept.untyped_storage().nbytes() == x.nbytes


def test_a_vector_that_changes_before_its_mix_is_awaited_fails_the_run():
    worker = SimpleNamespace(rank=0, exchange=lambda *_, **__: Ready({1: (torch.ones(2),)}))
    mixed = Mix(worker, x := torch.zeros(2), Mixing.uniform([[1], [0]]), in_turns=False)
    x += 1
    with pytest.raises(RunFailedError, match=r"between worker.mix\(x\) and this await"):
        next(mixed.__await__())
