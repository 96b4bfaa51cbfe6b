"""Compare simulated and measured times per iteration, and write a table and a figure.

    python scripts/benchmark_fidelity.py --output results/simulator/fidelity

Each case runs with launcher=simulated and with launcher=emulated. A gradient and a message both take 100 ms, so an
error in either shows. Nothing is fitted: the simulator gets only the cluster file and TCP's payload share of 0.956.

`patterns` tests each communication pattern on 4 hosts. `links` tests some on 2 to 16 hosts, from 50 Mbit/s to 5 Gbit/s.
`published` uses another group's measurements and gradient time (results/published/measured_links.csv).
"""

import argparse
import csv
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain
from pathlib import Path

GRADIENT_S, TCP = 0.1, 0.956
PATIENCE_S = 600
PATTERNS = {
    "allreduce": "algorithm=allreduce",
    "allreduce, nothing hidden": "algorithm=allreduce cost.overlap_backward=false",
    "allreduce, int8": "algorithm=allreduce compression=int8",
    "sgp": "algorithm=sgp",
    "sgp, overlap=1": "algorithm=sgp algorithm.overlap=1",
    "dpsgd": "algorithm=dpsgd",
    "gradient_tracking": "algorithm=gradient_tracking",
    "choco, top_k": "algorithm=choco",
    "gossip_pga": "algorithm=gossip_pga algorithm.period=4",
    "local_sgd, period=4": "algorithm=local_sgd algorithm.period=4",
    "diloco, period=4": "algorithm=diloco algorithm.period=4",
    "sparseloco": "algorithm=sparseloco",
    "streaming_diloco": "algorithm=streaming_diloco algorithm.period=4 algorithm.overlap=1",
    "streaming_diloco over sgp": (
        "algorithm=streaming_diloco algorithm.period=4 algorithm.overlap=2 topology=one_peer_exponential "
        "algorithm.base._target_=distsgd.algorithms.sgp.SGP"
    ),
    "hier_avg": "algorithm=hier_avg algorithm.K1=2 algorithm.K2=4 algorithm.S=2",
    "sparta": "algorithm=sparta",
    "decoupled_momentum": "algorithm=decoupled_momentum",
    "lsgd": "algorithm=lsgd algorithm.S=2",
    "easgd, tau=4": "algorithm=easgd",
    "async_sgd, server beside worker 0": "algorithm=async_sgd",
    "async_sgd, server of its own": "algorithm=async_sgd server.placement=own",
    "adpsgd": "algorithm=adpsgd",
    "gossip_pull": "algorithm=gossip_pull",
}
OVER_LINKS = ("allreduce", "sgp", "local_sgd, period=4")
HOSTS = (2, 4, 8, 16)
MBITS = {50: HOSTS, 200: HOSTS, 1000: HOSTS, 5000: HOSTS[:2]}
"""The numbers of hosts to test at each bandwidth. More hosts on the fastest links would take minutes per case."""
STEPS, WARM_UP = 20, 8
TARGET = 0.1
PUBLISHED = Path(__file__).parents[1] / "results/published/measured_links.csv"
BUFFERS = 6 * 131072 * 8 * 8
"""Bytes that their DDP broadcasts before each step, as it does by default: the RoPE tables of six layers."""


@dataclass
class Case:
    method: str
    hosts: int
    mbits: float
    predicted_s: float
    measured_s: float

    @property
    def ratio(self) -> float:
        return self.predicted_s / self.measured_s

    def row(self) -> str:
        within = "yes" if abs(self.ratio - 1) <= TARGET else "no"
        times = f"{1e3 * self.predicted_s:.1f} | {1e3 * self.measured_s:.1f}"
        return f"| {self.method} | {self.hosts} | {self.mbits:g} | {times} | {self.ratio:.2f} | {within} |"


HEAD = (
    "| method | hosts | link (Mbit/s) | predicted (ms) | measured (ms) | ratio | within 10 % |\n"
    "|---|--:|--:|--:|--:|--:|---|"
)


def iteration_s(*typed: str) -> float:
    """Run a command and return its seconds per iteration."""
    with tempfile.TemporaryDirectory() as folder:
        command = [str(Path(sys.executable).with_name("run-experiment")), *typed, f"results_dir={folder}"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=PATIENCE_S)
        [summary] = Path(folder).glob("runs/*/*/summary.json")
        return float(json.loads(summary.read_text())["iteration_time_s"])


def both(method: str, hosts: int, mbits: float) -> Case:
    """Predict an iteration, and measure it."""
    bandwidth = mbits * 1e6 / 8
    typed = [
        *PATTERNS[method].split(),
        *(f"nodes={hosts}", "gpus_per_node=1", "device=cpu", "model.hidden=[16]", "batch_size=4"),
        *(f"steps={STEPS}", f"warmup_iterations={WARM_UP}", "evaluation.own=end"),
        *(f"cluster.inter.bandwidth={bandwidth}", f"cluster.inter.efficiency={TCP}", "cluster.protocol=rendezvous"),
        *(f"cost.seconds_per_gradient={GRADIENT_S}", f"cost.message_bytes={round(TCP * GRADIENT_S * bandwidth)}"),
    ]
    predicted_s, measured_s = (iteration_s(*typed, f"launcher={kind}") for kind in ("simulated", "emulated"))
    return Case(method, hosts, mbits, predicted_s, measured_s)


def patterns() -> Iterator[Case]:
    for method in PATTERNS:
        yield both(method, 4, 200)


def links() -> Iterator[Case]:
    for mbits, sizes in MBITS.items():
        for hosts in sizes:
            for method in OVER_LINKS:
                yield both(method, hosts, mbits)


def published() -> Iterator[Case]:
    """Predict the times that another group measured with NCCL."""
    with PUBLISHED.open() as file:
        rows = list(csv.DictReader(file))
    for row in rows:
        bandwidth, measured_s = float(row["link_bit_per_s"]) / 8, float(row["measured_ms_per_step"]) / 1e3
        method = ["algorithm=allreduce", "cost.seconds_per_gradient=0.0226"]
        if row["method"] != "ddp":
            method = ["algorithm=local_sgd", f"algorithm.period={row['H']}"]
        predicted_s = iteration_s(
            *(*method, "cost=gpt_30m_l40s", "nodes=4", "gpus_per_node=1", "launcher=simulated", "problem=none"),
            *("batch_size=1", "problem.train_samples=1280", "epochs=1"),
            *(f"cluster.inter.bandwidth={bandwidth}", f"cluster.inter.efficiency={TCP}"),
        )
        name, mbits = f"theirs: {row['method']}, H={row['H']}", 8e-6 * bandwidth
        if row["method"] == "ddp":
            yield Case("theirs: ddp, the gradient alone", 4, mbits, predicted_s, measured_s)
            name, predicted_s = "theirs: ddp, and its buffers", predicted_s + BUFFERS / (TCP * bandwidth)
        yield Case(name, 4, mbits, predicted_s, measured_s)


def draw(cases: list[Case], path: Path) -> None:
    """Plot predicted against measured times, with one marker style per number of hosts."""
    import matplotlib.pyplot as plt

    own = [case for case in cases if not case.method.startswith("theirs")]
    ends = [0.0, 1.1e3 * max(max(case.predicted_s, case.measured_s) for case in own)]
    figure, axes = plt.subplots(figsize=(4.6, 4.2), layout="constrained")
    axes.fill_between(ends, [0.9 * end for end in ends], [1.1 * end for end in ends], color="0.9", label="within 10 %")
    for hosts, marker in zip(HOSTS, "os^D", strict=True):
        mine = [case for case in own if case.hosts == hosts]
        measured, predicted = ([1e3 * value for value in each] for each in (
            [case.measured_s for case in mine], [case.predicted_s for case in mine]
        ))  # fmt: skip
        axes.plot(measured, predicted, marker, markersize=5, markerfacecolor="none", label=f"{hosts} hosts")
    axes.set(xlim=ends, ylim=ends, xlabel="measured (ms an iteration)", ylabel="predicted (ms an iteration)")
    axes.legend(frameon=False)
    figure.savefig(path, dpi=200)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--output", type=Path, required=True, help="write OUTPUT.md and OUTPUT.png")
    output, cases = parser.parse_args().output, []
    print(HEAD)
    for case in chain(patterns(), links(), published()):
        cases.append(case)
        print(case.row(), flush=True)
    head = f"# Simulated and measured time per iteration\n\n`scripts/benchmark_fidelity.py` has the method.\n\n{HEAD}"
    output.with_suffix(".md").write_text("\n".join([head, *map(Case.row, cases)]) + "\n")
    draw(cases, output.with_suffix(".png"))


if __name__ == "__main__":
    main()
