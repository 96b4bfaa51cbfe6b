"""A run that reuses the numbers from another cluster writes the same files as a run that trains."""

from __future__ import annotations

import json
from pathlib import Path
from unittest.mock import Mock

import pytest
import torch
from harness import SMALL, configure

from distsgd.runner.data.dataset import InMemory
from distsgd.runner.settings.config import conf_dir
from distsgd.runner.settings.schema import Config
from distsgd.runner.simulator.events.simulation import Simulation
from distsgd.runner.simulator.run import simulate

pytestmark = pytest.mark.usefixtures("one_thread")

SIZE = ("dataset.train_samples=224", "dataset.test_samples=16", "gpus_per_node=1")
TASK = (*SMALL, "launcher=simulated", "launcher.threads=1", "nodes=4", "epochs=2", *SIZE)
SLOW = ("cluster.inter.bandwidth=1e6", "cluster.compute.distribution=lognormal")
MORE = {
    "allreduce, int8": ("algorithm=allreduce", "compression=int8"),
    "allreduce, power_sgd": ("algorithm=allreduce", "compression=power_sgd"),
    "sgp, float64": ("algorithm=sgp", "problem.dtype=float64"),
    "streaming_diloco, int4": ("algorithm=streaming_diloco", "compression=int4"),
}
METHODS = {path.stem: (f"algorithm={path.stem}",) for path in sorted((conf_dir() / "algorithm").glob("*.yaml"))} | MORE
BY_THE_CLOCK = {"lsgd", "osgp", "slowmo_osgp"}
"""Synchronous methods that look at their losses, or whether something has arrived."""
REUSED = {
    *("allreduce", "allreduce_then_diloco", "allreduce_then_noloco", "allreduce_then_sgp", "bmuf", "choco"),
    *("decoupled_momentum", "diloco", "dpsgd", "eager_diloco", "easgd_sync", "error_reset", "gossip_pga"),
    *("gradient_tracking", "hier_avg", "hier_sasgd", "k_avg", "local_sgd", "muloco", "noloco", "post_local_sgd"),
    *("qg_dsgdm", "qsr", "sasgd", "sgp", "slowmo", "slowmo_sgp", "sparta", "streaming_diloco", "sync_sgd"),
    *("d2", "relaysgd", "sparseloco", "two_then_one_peer_sgp"),
}
"""These must skip training. A method in neither set only has to give the same results."""


@pytest.fixture(autouse=True)
def computed(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Record the batches that are larger than the one which serves to try the model, or come later."""
    found: list[int] = []
    train_batch = InMemory.train_batch

    def noted(dataset, indices, *, seed, epoch):
        found.extend([len(indices)] * (epoch > 0 or len(indices) > 16))
        return train_batch(dataset, indices, seed=seed, epoch=epoch)

    monkeypatch.setattr(InMemory, "train_batch", noted)
    return found


def run(folder: Path, config: Config, dirty: bool = False) -> dict[str, str]:
    folder.mkdir(parents=True)
    config = config | {"results_dir": str(folder.parent)}
    (folder / "environment.json").write_text(json.dumps({"torch": "2", "command": folder.name, "dirty": dirty}))
    simulate(config, folder, torch.device("cpu"))
    return {name: (folder / name).read_text() for name in ("rank-00000.jsonl", "evaluations.jsonl", "summary.json")}


@pytest.mark.slow_after_first
@pytest.mark.parametrize("batched", ["auto", "false"])
@pytest.mark.parametrize(
    ("name", "gpus"), [*((name, 1) for name in METHODS), ("allreduce", 2), ("sgp", 2), ("hier_avg", 2), ("diloco", 2)]
)
def test_reusing_training_from_another_cluster_gives_the_same_run(
    name: str, gpus: int, batched: str, tmp_path: Path, computed: list[int]
) -> None:
    typed = (*TASK, *METHODS[name], f"gpus_per_node={gpus}", f"problem.batched={batched}")
    fast = configure(*typed)
    keeps_engine = batched == "false" or not fast.compression  # noisy compute times would change it
    slow = configure(*typed, *(SLOW if keeps_engine else SLOW[:1]))
    first = run(tmp_path / "here/fast", fast)
    trained = run(tmp_path / "elsewhere/slow", slow)
    del computed[:]
    reused = run(tmp_path / "here/slow", slow)
    assert reused == trained
    assert reused != first
    if fast.asynchronous or name in BY_THE_CLOCK:
        assert computed
    elif name in REUSED or name in MORE:
        assert not computed


@pytest.mark.slow
def test_training_is_not_reused_if_its_results_could_differ(tmp_path: Path, computed: list[int]) -> None:
    config = configure(*TASK)

    def trains(name: str, *typed: str, **more: bool) -> bool:
        del computed[:]
        run(tmp_path / name, configure(*TASK, *SLOW, *typed), **more)
        return bool(computed)

    run(tmp_path / "fast", config)
    assert not trains("slow")
    assert json.loads((tmp_path / "slow/environment.json").read_text())["learnt_in"] == "fast"
    assert trains("other seed", "seed=1")
    assert trains("other rows", "record_every=3")
    assert trains("anew", "rerun=true")
    assert trains("by edited code", dirty=True)
    with_code = configure(*TASK, *SLOW) | {"code": "3fa9c1"}
    del computed[:]
    run(tmp_path / "by code of one's own", with_code)  # type: ignore[arg-type]
    assert computed
    assert trains("with losses", "cluster.inter.loss=0.01")
    assert not trains("again")
    (tmp_path / "anew/evaluations.jsonl").unlink()  # later runs would reuse this run
    assert trains("its lesson is gone")


def test_one_lossy_link_prevents_reuse(tmp_path: Path) -> None:
    lossy = configure(*TASK, "algorithm=sgp", "cluster.links=[{link: [0, 1], loss: 0.5}]")
    run(tmp_path / "here/lossless", configure(*TASK, "algorithm=sgp"))
    assert run(tmp_path / "here/lossy", lossy) == run(tmp_path / "elsewhere/lossy", lossy)


def test_a_simulation_stops_its_threads_whatever_source_it_was_given() -> None:
    simulation, source = Simulation(configure(*TASK), torch.device("cpu")), Mock()
    simulation.learn_from(source)
    assert simulation.source is simulation.cluster.source is source
    simulation.close()
    with pytest.raises(RuntimeError, match="after shutdown"):
        simulation.replicas.pool.submit(int)


@pytest.mark.parametrize("name", ["rank-00000.jsonl", "evaluations.jsonl"])
def test_a_damaged_run_is_not_reused(name: str, tmp_path: Path) -> None:
    slow = configure(*TASK, *SLOW)
    trained, other = run(tmp_path / "elsewhere/slow", slow), run(tmp_path / "other/seed", configure(*TASK, "seed=1"))
    run(tmp_path / "here/fast", configure(*TASK))
    [index], path = (tmp_path / "here/.learnt").iterdir(), tmp_path / "here/fast" / name
    offer, lines = index.read_text(), path.read_text().splitlines(keepends=True)
    for number, text in enumerate(["", "".join(lines[:-1]), "".join(lines[1:]), other[name]]):
        path.write_text(text)
        index.write_text(offer)
        assert run(tmp_path / f"here/{number}", slow) == trained
