"""The system on which each paper measured, and its counterpart today. results/published/systems.csv has the sources.

What we could not find out is a range. A claim about time is checked at every corner of the ranges.
"""

from dataclasses import dataclass, replace

from distsgd.runner.claims.assumptions import Conditions, Named

PAPER, TODAY = "paper", "today"
LABELS = {PAPER: "the paper's system", TODAY: "today's system"}


@dataclass(frozen=True)
class System:
    """Conditions that select a system's runs."""

    software: Named  # how it communicates; a map has one panel for each
    hardware: Named  # the corners of its bandwidth and gradient time
    unknown: str = ""  # what would replace the ranges

    @property
    def cases(self) -> Named:
        """Every combination of software and hardware."""
        return {
            ", ".join(filter(None, (machines, program))): settings | more
            for program, settings in self.software.items()
            for machines, more in self.hardware.items()
        }


Systems = dict[str, System]  # by PAPER and TODAY


def _links(cluster: str, latency_s: float, efficiency: float = 1.0) -> Conditions:
    return {"cluster": cluster, "cluster__inter__latency_s": latency_s, "cluster__inter__efficiency": efficiency}


def _corners(gpus: Named, links: Named) -> Named:
    return {f"{gpu}, {link}": first | second for gpu, first in gpus.items() for link, second in links.items()}


def _gradient(*milliseconds: float) -> Named:
    return {f"{each:g} ms": {"cost__seconds_per_gradient": round(each / 1000, 9)} for each in milliseconds}


def _today(cost: Conditions, links: Named, software: str = "NCCL, during the backward pass") -> System:
    return System({software: {"cost__overlap_backward": True}}, _corners({"A100": cost}, links))


ETHERNET: Named = {"10 Gbit/s": _links("10gbe", 5e-5)}
INFINIBAND: Named = {"100 Gbit/s": _links("infiniband_100g", 2e-6)}
RDMA: Named = {"100 Gbit/s": _links("cloud_100g", 2e-6)}

_SGP_2018: Conditions = {"cost": "resnet50_v100_2018"} | _gradient(228)["228 ms"]
SGP_ETHERNET = _SGP_2018 | _links("sgp_2018", 5e-5, 0.956) | {"cluster__add_bandwidth": 9.4e8}
SGP_INFINIBAND = _SGP_2018 | _links("infiniband_100g", 2e-6)
SGP: Systems = {
    PAPER: System({"recursive doubling, additions at 0.94 GB/s": SGP_ETHERNET}, _gradient(228)),
    TODAY: _today({"cost": "resnet50_a100_fp16"}, {"10 Gbit/s": _links("cloud_10g", 5e-5, 0.956)}),
}

GOSSIP: Systems = {  # the K80s' InfiniBand is about as fast as Titan's network
    PAPER: System(
        {"MPI, after the backward pass": {"cost__overlap_backward": False}},
        _corners({"K40": {"cost": "resnet18_k40_fp32"}}, {"55 Gbit/s": _links("titan", 1.5e-6)}),
    ),
    TODAY: _today({"cost": "resnet18_a100_fp16"}, RDMA),
}

_KEPLER_OR_PASCAL: Named = {"P100": {"cost": "resnet18_cifar_p100_fp32"}, "K80": {"cost": "resnet18_cifar_k80_fp32"}}
HIER_AVG: Systems = {
    PAPER: System(
        {"a ring": {}}, _corners(_KEPLER_OR_PASCAL, INFINIBAND | ETHERNET), "knowing the paper's GPUs and network"
    ),
    TODAY: _today({"cost": "resnet18_cifar_a100_fp16"}, RDMA, "NCCL"),
}

ONE_SERVER: Conditions = {"server__placement": "beside_0"}
_SHARDS: Conditions = {"server__placement": "own"}
SASGD: Systems = {
    PAPER: System(
        {"one server": ONE_SERVER, "a shard for each learner": _SHARDS},
        _corners(_gradient(5, 21.6), INFINIBAND | ETHERNET),
        "knowing the paper's GPUs, network and server",
    ),
    TODAY: System({"NCCL, a shard for each learner": _SHARDS}, _corners(_gradient(1), RDMA)),
}
_ENDS = ("5 ms, 10 Gbit/s, one server", "21.6 ms, 100 Gbit/s, a shard for each learner")
SASGD_ENDS: Systems = SASGD | {  # only the worst and the best case for a server, because each needs training
    PAPER: replace(SASGD[PAPER], software={"": {}}, hardware={name: SASGD[PAPER].cases[name] for name in _ENDS})
}
