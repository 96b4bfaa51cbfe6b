"""The cost presets agree with the published throughputs that they come from."""

import csv
from pathlib import Path

import pytest
import torch
from harness import configure

from distsgd.core.conf.build import build
from distsgd.core.stand_in import StandIn
from distsgd.runner.settings.config import conf_dir
from distsgd.runner.simulator.events.simulation import Simulation

TABLE = Path(__file__).parents[3] / "results/published/gpu_throughput.csv"
ROWS = list(csv.DictReader(TABLE.read_text(encoding="utf-8").splitlines()))
WITHOUT_ROW = {"none", "cifar_cnn", "gpt_30m_l40s", "resnet50_v100", "resnet50_v100_2018"}
ONE_STEP = (
    *("launcher=simulated", "problem=none", "algorithm=allreduce", "nodes=2", "gpus_per_node=1"),
    *("epochs=1", "batch_size=1", "problem.train_samples=2", "cost.overlap_backward=false"),
    *("cluster.inter.latency_s=0", "cluster.inter.bandwidth=1.0e9"),
)
each_row = pytest.mark.parametrize("row", ROWS, ids=lambda row: row["cost"])


def test_every_preset_has_one_row_with_a_source():
    presets = {path.stem for path in (conf_dir() / "cost").glob("*.yaml")}
    assert sorted(row["cost"] for row in ROWS) == sorted(presets - WITHOUT_ROW)
    assert all(row["source"] and row["mark"] == "text" for row in ROWS)


@pytest.mark.slow_after_first
@each_row
def test_a_preset_equals_its_row(row):
    cost = configure(*ONE_STEP, f"cost={row['cost']}").cost
    per_sample = int(row["sequence_length"]) if row["unit"] == "tokens/s" else 1
    seconds = int(row["preset_batch"]) * per_sample / float(row["throughput_per_gpu"])
    assert cost["seconds_per_gradient"] == float(f"{seconds:.4g}")
    assert cost["message_bytes"] == 4 * int(row["parameters"])
    with torch.device("meta"):
        parameters = sum(each.numel() for each in build(cost["network"], "cost.network").parameters())
    tolerance = 0.005 if row["model"] == "BERT-Large" else 0  # a GPT stands in for BERT
    assert parameters == pytest.approx(int(row["parameters"]), rel=tolerance)


@each_row
def test_a_simulated_step_takes_the_presets_time_without_allocating_the_model(row):
    config = configure(*ONE_STEP, f"cost={row['cost']}")
    simulation, vectors = Simulation(config, torch.device("cpu")), []
    try:
        simulation.run(lambda _, x: vectors.append(x))
    finally:
        simulation.close()
    expected_s = config.cost["seconds_per_gradient"] + config.cost["message_bytes"] / 1e9
    assert simulation.cluster.engine.now == pytest.approx(expected_s)
    assert {type(x) for x in vectors} == {StandIn}
