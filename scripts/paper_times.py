"""Compare the simulator's clock with the times that the papers on SGP and AD-PSGD have published.

    python scripts/paper_times.py    # writes results/simulator/paper_times.md

SGP's times come from the kept runs of its studies. AD-PSGD's are simulated here, without training.
"""

import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import torch
from configuring import configure

from distsgd.runner.claims.published import beside_measured
from distsgd.runner.report.published import rows
from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.simulator.run import simulate

RESULTS = Path(__file__).parents[1] / "results"
TOLERANCE, EPOCHS, IMAGES = 0.15, 20, 50_000
SYSTEM = (  # nodes of 4 P100s with MPI; messages are sent from the host, and PCIe 3 copies them at 11.3 GB/s each way
    "launcher=simulated problem=none algorithm.worker=gpu cost.overlap_backward=false "
    f"cluster.intra.bandwidth=1.13e10 cluster.host_bandwidth=5.65e9 problem.train_samples={IMAGES} epochs={EPOCHS}"
)
NETWORKS = {"10GbE": "cluster=10gbe cluster.inter.efficiency=0.956", "100Gb InfiniBand": "cluster=infiniband_100g"}
UNNAMED = "100Gb InfiniBand"  # our assumption where a table names no network
METHODS = {  # the period of EAMSGD is our assumption
    "allreduce": "",
    "dpsgd": "topology=ring",
    "adpsgd": "algorithm.random_neighbour=true",
    "eamsgd": "algorithm.tau=1",
}
MODELS = {  # the batch, the bytes, and the seconds per gradient
    "ResNet-20": (32, 1_000_000, 18.0 * 32 / IMAGES),  # Table 4 implies 18.0 s per epoch on one worker
    "VGG": (128, 60_000_000, 128 / 1428 * 313 / 555),  # ResNet-18's 1,428 images/s on a P100, scaled by the operations
}
BLIND, KNOWN = "AD-PSGD, Figure 5 (read after the model was fixed)", "AD-PSGD, other times"
PAGE = """# The clock against the times of SGP and AD-PSGD

`python scripts/paper_times.py` writes this page, and lists our assumptions about AD-PSGD's system.
We knew all times but those of Figure 5 when we made the model, so only that figure is a blind test.
A time without a prediction counts as a miss.

| times | rows | within 15 % |
|---|--:|--:|
{shares}

| times | what | published | ours | difference |
|---|---|--:|--:|--:|
{lines}
"""


@dataclass(frozen=True)
class Time:
    """A published time or speed-up, and ours in the same unit."""

    group: str
    what: str
    published: float
    ours: float | None

    @property
    def is_near(self) -> bool:
        return self.ours is not None and abs(self.ours / self.published - 1) <= TOLERANCE

    def __str__(self) -> str:
        ours = f"{round(self.ours, 2):g} | {100 * (self.ours / self.published - 1):+z.0f} %" if self.ours else "– | –"
        return f"| {self.group.partition(' (')[0]} | {self.what} | {self.published:g} | {ours} |"


def of_sgp() -> Iterator[Time]:
    """Yield the times on ImageNet. Bounds and ratios of other rows are left out."""
    table = beside_measured("sgp", "virtual", [RESULTS / "showcase"])
    assert table is not None
    for row, (what, _, ours, *_) in zip(rows("sgp"), table.rows, strict=False):
        is_time = row["metric"] in ("training_time", "iteration_time", "throughput")
        if is_time and row["relation"] == "equal":
            number = float(str(ours.value).split()[0])
            yield Time("SGP", f"{what.value} ({row['unit']})", float(row["value"]), number)


@cache
def epoch_s(method: str, model: str, network: str, workers: int, slowdown: float) -> float:
    batch, nbytes, seconds = MODELS[model]
    words = f"algorithm={method} {METHODS[method]} {SYSTEM} {NETWORKS[network]} nodes={-(-workers // 4)}"
    words += f" batch_size={batch} cost.message_bytes={nbytes} cost.seconds_per_gradient={seconds}"
    more = [f"cluster.compute.slow={{3: {slowdown}}}"] * (slowdown > 1) + [f"gpus_per_node={min(workers, 4)}"]
    with tempfile.TemporaryDirectory() as folder:
        simulate(configure(*words.split(), *more), Path(folder), torch.device("cpu"))
        summary = RunFolder(Path(folder)).summary()
    assert summary is not None
    return float(summary["training_time_s"]) / EPOCHS


def of_adpsgd() -> Iterator[Time]:
    """Yield the epoch times, and the speed-ups of Figure 5. Those of Table 4 only repeat its times."""
    for row in rows("adpsgd"):
        is_blind = "Figure 5" in row["source"]
        if not (is_blind or row["metric"] == "epoch_time"):
            continue
        method, model, network = row["algorithm"], row["model"], row["network"] or UNNAMED
        workers, slowdown = int(row["workers"]), float(row["slowdown_of_one_worker"] or 1)
        ours = epoch_s(method, model, network, workers, slowdown) if model in MODELS else None
        if ours is not None and row["metric"] == "speedup":
            batch, _, seconds = MODELS[model]
            ours = IMAGES / batch * seconds / ours
        what = f"{row['metric'].replace('_', ' ')}, {method}, {model}, {network}, {workers} workers"
        what += f", one {slowdown:g} times slower" * (slowdown > 1)
        yield Time(BLIND if is_blind else KNOWN, what, float(row["value"]), ours)


def share(name: str, times: list[Time]) -> str:
    near = sum(each.is_near for each in times)
    return f"| {name} | {len(times)} | {near} ({100 * near / len(times):.0f} %) |"


def main() -> None:
    times = [*dict.fromkeys([*of_sgp(), *of_adpsgd()])]  # several tables repeat a time
    groups = {name: [each for each in times if each.group == name] for name in dict.fromkeys(t.group for t in times)}
    shares = "\n".join(share(name, own) for name, own in (groups | {"all": times}).items())
    page = PAGE.format(shares=shares, lines="\n".join(map(str, times)))
    (RESULTS / "simulator/paper_times.md").write_text(page, encoding="utf-8")
    print(shares)


if __name__ == "__main__":
    main()
