"""Builds and checks the parts of a virtual cluster from a resolved configuration."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

from distsgd.core.conf.build import build, misplaced
from distsgd.runner.cluster.checks import CORE_BANDWIDTH, check_numbers, node_pairs, require_entry
from distsgd.runner.cluster.compute import Compute, digest, make_clock, read_trace
from distsgd.runner.cluster.cost import Cost
from distsgd.runner.cluster.failures import PLAN, Failures, each_of
from distsgd.runner.cluster.links import Link, Network, make_link
from distsgd.runner.cluster.regions import region_links
from distsgd.runner.cluster.rings import LIBRARIES
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.settings.config import USUAL_GRADIENT_S, select
from distsgd.runner.settings.identity import ledger
from distsgd.runner.settings.schema import Config, Node

REQUIRED = ("inter", "intra", "reduction", "compute")
OPTIONAL = ("gpus_per_node", "links", "core_bandwidth", "add_bandwidth", "reduction_link", "protocol", "regions")
KEYS = {*REQUIRED, *OPTIONAL, "host_bandwidth"}
REDUCTIONS = ("ring", "tree", "recursive_doubling", *LIBRARIES)


def _require_keys(node: Node, path: str, *keys: str) -> None:
    """Refuse a user's own YAML file that lacks one of the keys."""
    group = path.partition(".")[0]
    remedy = f"begin your {group} file with `defaults: [{'10gbe' if group == 'cluster' else 'none'}]`"
    for key in keys:
        require(key in node, f"{path}.{key}", ..., "is missing", remedy)


def cost(config: Config) -> Cost:
    node = {key: value for key, value in config.cost.items() if key not in ("network", "frozen_bytes")}
    _require_keys(node, "cost", "_target_", "of", "message_bytes", "seconds_per_gradient")
    # YAML reads 1e8 as a float, but it is a whole number of bytes.
    whole = {k: int(v) for k, v in node.items() if k.endswith("_bytes") and isinstance(v, float) and v.is_integer()}
    return cast(Cost, build(node | whole, "cost"))


def vector_bytes(cost: Cost, own: int | None) -> int:
    """Return the size of a message with all parameters. `own` is the size of the trained model, if there is one."""
    if (nbytes := cost.message_bytes or own) is None:
        raise ConfigError("cost", "none", "problem=none needs a message size", "add e.g. cost=resnet50_v100_fp32")
    return nbytes


def workers_per_node(config: Config) -> int:
    return config.gpus_per_node // config.gpus_per_worker


def server_nodes(config: Config) -> list[int]:
    """Return the node of each parameter server: node 0, or an extra node after those of the workers."""
    return [0 if config.server.placement == "beside_0" else config.nodes + shard for shard in range(config.servers)]


def network(config: Config) -> Network:
    """Build the links, including the changes that the failure plan makes to them."""
    node, nodes, servers = config.cluster, config.nodes, server_nodes(config)
    if (key := min(set(node) - KEYS, default=None)) is not None:
        raise ConfigError(f"cluster.{key}", ..., "a cluster has no such setting", misplaced(key, node, "cluster", KEYS))
    _require_keys(node, "cluster", *REQUIRED)
    check_numbers("cluster", node, optional=True, core_bandwidth=CORE_BANDWIDTH, add_bandwidth=CORE_BANDWIDTH)
    check_numbers("cluster", node, optional=True, host_bandwidth=CORE_BANDWIDTH)
    core, reduction, protocol = node.get("core_bandwidth"), node["reduction"], node.get("protocol", "eager")
    require(reduction in REDUCTIONS, "cluster.reduction", reduction, f"must be one of {', '.join(REDUCTIONS)}")
    if (adding := node.get("add_bandwidth")) is not None and reduction in LIBRARIES:
        problem = f"has no effect with cluster.reduction={reduction}, whose formula includes the additions"
        raise ConfigError("cluster.add_bandwidth", adding, problem, "add cluster.add_bandwidth=null")
    require(protocol in ("eager", "rendezvous"), "cluster.protocol", protocol, "must be one of eager, rendezvous")
    if node["inter"] is None and (nodes > 1 or any(servers)):
        problem = f"cluster={config.choices.get('cluster')} is one node (cluster.inter=null)"
        remedy = (
            "use nodes=1 (with server.placement=beside_0), choose a larger cluster such as cluster=10gbe, or add links "
            "with 'cluster.inter={latency_s: 5e-5, bandwidth: 1.25e9}'"
        )
        raise ConfigError("nodes", nodes, problem, remedy)

    def optional_link(key: str) -> Link | None:
        return None if node.get(key) is None else make_link(node[key], f"cluster.{key}")

    intra = make_link(node["intra"], "cluster.intra")
    require(intra.window_bytes is None, "cluster.intra.window_bytes", intra.window_bytes, "only applies between nodes")
    inter, reduction_link = optional_link("inter") or intra, optional_link("reduction_link")
    for key in sorted({"cluster.inter.latency_s", "cluster.inter.window_bytes"} & {*config.typed}):
        problem = "has no effect, because cluster.regions sets it for each link"
        require(not node.get("regions"), key, select(config, key), problem, "leave it out, or use cluster=cloud_10g")
    overrides = region_links(node.get("regions"), nodes, inter)
    overrides |= _overrides(node.get("links") or [], nodes, inter, reduction_link or inter)
    changes = failures(config).link_changes(nodes)
    shape = nodes, workers_per_node(config), config.gpus_per_worker
    return Network(
        *shape,
        inter,
        intra,
        overrides,
        core,
        reduction,
        changes,
        reduction_link,
        servers,
        protocol,
        add_bandwidth=adding,
        host_bandwidth=node.get("host_bandwidth"),
    )


def _overrides(entries: Any, nodes: int, inter: Link, reduction_link: Link) -> dict[tuple[int, int], Link]:
    """Build the links of `cluster.links`, by (source node, target node)."""
    example = "[{link: [2, 5], bandwidth: 1.0e8}]"
    require(isinstance(entries, list), "cluster.links", entries, f"must be a list, e.g. {example}")
    links: dict[tuple[int, int], Link] = {}
    for entry in entries:
        pairs = node_pairs("cluster.links", entry, nodes)
        settings = {key: value for key, value in entry.items() if key not in ("link", "both_ways")}
        link = make_link(settings, f"cluster.links{entry['link']}", base=inter)
        differs = any(replace(link, key=usual.key) != usual for usual in (inter, reduction_link))
        require(differs, link.key, ..., "is the same as cluster.inter", "change a value, or remove the entry")
        links |= dict.fromkeys(pairs, link)
    return links


def compute(config: Config) -> Compute:
    """Build the model of compute times. `cost.seconds_per_gradient` overrides `cluster.compute.seconds`."""
    node = config.cluster["compute"]
    require(isinstance(node, dict), "cluster.compute", node, "must hold the settings shown in conf/cluster/10gbe.yaml")
    _require_keys(node, "cluster.compute", "_target_")
    seconds = cost(config).seconds_per_gradient
    built: Compute = build(node if seconds is None else node | {"seconds": seconds}, "cluster.compute")
    built.check_ranks(config.ranks)
    return built


def seconds_of(config: Config, more_s: float = 0.0) -> Callable[[int, int], float]:
    """Return the function (worker, step) -> seconds that the gradient takes, with `more_s` added to each."""
    clock = make_clock(compute(config), config.seed, config.workers, config.gpus_per_worker)
    return (lambda worker, step: clock(worker, step) + more_s) if more_s else clock


def failures(config: Config) -> Failures:
    _require_keys(config.failures, "failures", "_target_")
    return cast(Failures, build(config.failures, "failures"))


def absences(config: Config) -> list[list[tuple[float, float]]] | None:
    """Return when each worker is dead, if the others continue without it (failures.collective=continue)."""
    if (plan := failures(config)).collective != "continue" or config.gossips:
        return None
    return [plan.absences(rank, config.workers, workers_per_node(config)) for rank in range(config.workers)]


def is_predictable(config: Config) -> bool:
    """Return whether a run is synchronous, has no failures or lossy links, and uses no code of the user's."""
    is_lossy = any(select(config, f"cluster.{link}.loss") for link in ("inter", "intra"))
    is_lossy |= any("loss" in link for link in config.cluster.get("links") or [])
    return not (config.asynchronous or config.failures["plan"] or is_lossy or config.code)


def iterations_per_epoch(config: Config) -> int:
    """Return the length of an epoch with problem=none, which has a number of samples but no dataset."""
    samples, batch = config.problem.train_samples, config.global_batch_size
    problem = f"is less than one global batch of {batch} samples"
    require(batch <= samples, "problem.train_samples", samples, problem, "use a smaller batch_size or fewer nodes")
    return int(samples // batch)


def check(config: Config) -> None:
    """Build every part once to find wrong settings. Store the hash and absolute path of a trace in `config`."""
    network(config)
    node = config.cluster["compute"]
    if isinstance(node, dict) and isinstance(node.get("trace"), str):
        node["trace_sha256"] = digest(read_trace(node["trace"]))
        node["trace"] = str(Path(node["trace"]).expanduser().resolve())
    seconds_of(config)(0, 0)
    # A user's own cluster file is not in the ledger, so the cost overrides its time without an error.
    is_built_in = f"cluster/{config.choices.get('cluster')}" in ledger()
    cost_s = cost(config).seconds_per_gradient
    if cost_s is not None and is_built_in and node.get("seconds") not in (None, USUAL_GRADIENT_S):
        problem = f"has no effect because cost.seconds_per_gradient={cost_s} overrides it"
        raise ConfigError("cluster.compute.seconds", node["seconds"], problem, "set cost.seconds_per_gradient instead")
    vector_bytes(cost(config), None if config.timing_only else 1)
    if 0 in server_nodes(config):
        problem = "also kills the parameter server on node 0, and no method can continue without it"
        remedy = "name the workers ({worker: 0, ...}), or add server.placement=own"
        for entry in config.failures["plan"]:
            require_entry(0 not in each_of(entry, "node") or "dies_at_s" not in entry, PLAN, entry, problem, remedy)
    failures(config).happenings(config.workers, workers_per_node(config))
