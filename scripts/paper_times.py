"""Compare the simulator's clock with the times that the papers on SGP and AD-PSGD have published.

    python scripts/paper_times.py    # writes results/simulator/paper_times.md

SGP's times come from the kept runs of its studies. AD-PSGD's are simulated here, without training: once with the
assumptions of the blind test, which must stay as they are, and once with revised ones.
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
HOST_BANDWIDTH = 5.65e9  # PCIe 3 copies at 11.3 GB/s, to the host and back
SYSTEM = (  # nodes of 4 P100s with MPI, which sends messages from the host
    "launcher=simulated problem=none algorithm.worker=gpu cost.overlap_backward=false "
    f"cluster.intra.bandwidth=1.13e10 cluster.host_bandwidth={HOST_BANDWIDTH} problem.train_samples={IMAGES} "
    f"epochs={EPOCHS}"
)
NETWORKS = {"10GbE": "cluster=10gbe cluster.inter.efficiency=0.956", "100Gb InfiniBand": "cluster=infiniband_100g"}
UNNAMED = "100Gb InfiniBand"  # Table 4 names no network, but has the times of Figure 3c
METHODS = {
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
REVISED = "revised: "
PAGE = """# The clock against the times of SGP and AD-PSGD

`python scripts/paper_times.py` writes this page, and lists our assumptions about AD-PSGD's system.
We knew all times but those of Figure 5 when we made the model, so only that figure is a blind test.
A time without a prediction counts as a miss.

| times | rows | within 15 % |
|---|--:|--:|
{shares}

## What we changed after seeing the results

SGP's all-reduce on InfiniBand has no copies through the host. With gloo's copies, 44 of SGP's times are that close.

**The revised rows are not blind.** They use the same simulator, with four other assumptions about AD-PSGD's machines:

- One worker's time follows from Figures 3 and 5, for each model and machine. Ours was an estimate for VGG.
- EAMSGD's server has shards, as the paper says. We assume one for each node, with its own link.
- MPI's all-reduce is one ring through all processes, which adds on the CPU. We use the formula of gloo.
- The Ethernet has x86 machines, not IBM's. We assume that their four GPUs share one PCIe link to the host.

## Why times are missed

- Our GPUs are all equally fast, so nobody waits for the slowest. On SGP's InfiniBand, little else adds to a step.
- We do not know why SGP's D-PSGD is slower than ours. We charge copies for both its messages, and the authors' code
  copies only once.
- In Figure 5, D-PSGD loses time even on one node. Ours hides its messages behind the gradient.
- Figures 3d and 5d disagree by a third on D-PSGD and EAMSGD. On 16 workers, 5d fits epochs of whole seconds.

## All times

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


def gradient_s(model: str, network: str, is_revised: bool) -> float:
    """Return the seconds per gradient: our estimate, or what the paper's figures imply."""
    batch, _, estimate_s = MODELS[model]
    alone = {(row["model"], row["network"]): row["value"] for row in rows("adpsgd") if row["algorithm"] == "one worker"}
    return float(alone[model, network]) * batch / IMAGES if is_revised else estimate_s


def revisions(method: str, network: str, nodes: int) -> str:
    """Return the settings that we chose after seeing Figure 5. `PAGE` gives their causes."""
    words = "cluster.reduction=gloo"
    words += f" server.shards={nodes} server.placement=own" * (method == "eamsgd" and nodes > 1)
    return words + f" cluster.host_bandwidth={HOST_BANDWIDTH / 4}" * (network == "10GbE")


@cache
def epoch_s(method: str, model: str, network: str, workers: int, slowdown: float, is_revised: bool) -> float:
    (batch, nbytes, _), seconds, nodes = MODELS[model], gradient_s(model, network, is_revised), -(-workers // 4)
    words = f"algorithm={method} {METHODS[method]} {SYSTEM} {NETWORKS[network]} nodes={nodes}"
    words += f" batch_size={batch} cost.message_bytes={nbytes} cost.seconds_per_gradient={seconds}"
    words += f" {revisions(method, network, nodes)}" * is_revised
    more = [f"cluster.compute.slow={{3: {slowdown}}}"] * (slowdown > 1) + [f"gpus_per_node={min(workers, 4)}"]
    with tempfile.TemporaryDirectory() as folder:
        simulate(configure(*words.split(), *more), Path(folder), torch.device("cpu"))
        summary = RunFolder(Path(folder)).summary()
    assert summary is not None
    return float(summary["training_time_s"]) / EPOCHS


def of_adpsgd(is_revised: bool) -> Iterator[Time]:
    """Yield the epoch times, and the speed-ups of Figure 5. Those of Table 4 only repeat its times."""
    for row in rows("adpsgd"):
        in_figure = "Figure 5" in row["source"]
        if not (in_figure or row["metric"] == "epoch_time"):
            continue
        method, model, network = row["algorithm"], row["model"], row["network"] or UNNAMED
        workers, slowdown = int(row["workers"]), float(row["slowdown_of_one_worker"] or 1)
        ours = epoch_s(method, model, network, workers, slowdown, is_revised) if model in MODELS else None
        if ours is not None and row["metric"] == "speedup":
            ours = IMAGES / MODELS[model][0] * gradient_s(model, network, is_revised) / ours
        what = f"{row['metric'].replace('_', ' ')}, {method}, {model}, {network}, {workers} workers"
        what += f", one {slowdown:g} times slower" * (slowdown > 1)
        group = BLIND if in_figure else KNOWN
        yield Time(REVISED + group.partition(" (")[0] if is_revised else group, what, float(row["value"]), ours)


def share(name: str, times: list[Time]) -> str:
    near = sum(each.is_near for each in times)
    return f"| {name} | {len(times)} | {near} ({100 * near / len(times):.0f} %) |"


def by_group(times: list[Time]) -> dict[str, list[Time]]:
    return {name: [each for each in times if each.group == name] for name in dict.fromkeys(t.group for t in times)}


def main() -> None:
    sgp = [*dict.fromkeys(of_sgp())]  # several tables repeat a time
    first, revised = [*sgp, *of_adpsgd(False)], [*of_adpsgd(True)]
    groups = by_group(first) | {"all": first} | by_group(revised) | {f"{REVISED}all": sgp + revised}
    shares = "\n".join(share(name, own) for name, own in groups.items())
    page = PAGE.format(shares=shares, lines="\n".join(map(str, first + revised)))
    (RESULTS / "simulator/paper_times.md").write_text(page, encoding="utf-8")
    print(shares)


if __name__ == "__main__":
    main()
