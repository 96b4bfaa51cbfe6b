"""Notes on cluster settings whose times are known to differ from those of real clusters."""

from collections.abc import Iterator

from distsgd.runner.cluster import make
from distsgd.runner.cluster.rings import NCCL_IN_FLIGHT
from distsgd.runner.settings.schema import Config

NOTICEABLE = 1.1
FASTEST_TCP = 2.5e9  # bytes per second, as in conf/cluster/cloud_25g.yaml


def caveats(config: Config) -> Iterator[str]:
    if config.choices.get("cost") == "resnet50_v100" and "cost.seconds_per_gradient" not in config.typed:
        yield (
            "cost=resnet50_v100 takes 271 ms, a whole iteration of a 2019 system; "
            "for the GPU alone (87 ms), use cost=resnet50_v100_fp32"
        )
    if (
        config.nodes > 1
        and config.cluster["inter"].get("window_bytes")
        and make.network(config).inter.rate() > FASTEST_TCP
    ):
        yield "TCP rarely carries more than 20 Gbit/s; without RDMA, do not assume a higher bandwidth"
    if config.nodes == 1 or config.cluster["reduction"] != "ring" or "cluster.reduction" in config.typed:
        return
    name, link = f"cluster={config.choices.get('cluster')}", make.network(config).inter
    if (more := (1 - 1 / config.ranks) / (1 - 1 / config.nodes)) > NOTICEABLE and not config.asynchronous:
        yield (
            f"{name} averages inside each node first; NCCL's ring through all GPUs sends {more:.2f} times as much "
            "between nodes (cluster.reduction=nccl)"
        )
    if link.window_bytes is None and 2 * link.latency_s * link.rate() > NOTICEABLE * NCCL_IN_FLIGHT:
        yield f"{name} has ideal links, but TCP cannot fill a link with this much delay; cluster=cloud_10g models that"
