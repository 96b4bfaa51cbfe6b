"""From a composed configuration to one that is sure to start: defaults resolved, every part built once.

Everything that can be wrong with a configuration is found here, before any process starts: see `runner.build` for how
it is reported.
"""

from __future__ import annotations

import copy
import inspect
import json
import pickle
from functools import lru_cache
from typing import TYPE_CHECKING, Any, cast

from distsgd.runner import config as configs
from distsgd.runner.build import locate
from distsgd.runner.cluster import make
from distsgd.runner.configuration import method, provenance, run_length, slurm_settings
from distsgd.runner.configuration.factories import make_algorithm, make_sampler, make_span
from distsgd.runner.configuration.graphs import make_graph
from distsgd.runner.data import LOADERS
from distsgd.runner.data import prepare as prepare_dataset
from distsgd.runner.data.files import notes
from distsgd.runner.emulation import limits
from distsgd.runner.errors import ConfigError
from distsgd.runner.identity import PROVENANCE, VIRTUAL_GROUPS, chosen, has_own_dataset, later, ledger
from distsgd.runner.machine.resources import cores, memory
from distsgd.runner.runs.folder import check_writable, run_folder
from distsgd.runner.schema import Composed, Config, Node, Settings

if TYPE_CHECKING:
    from distsgd.runner.data.dataset import Dataset
    from distsgd.runner.data.sampling import Sampler


def resolve(composed: Composed) -> Config:
    """Fill in what was left open (launcher, gpus_per_node, device, backend, batch_size, lr) and check that it can run.

    Raises:
        ConfigError: it cannot; see law 9 in DESIGN.md for what the message holds.
    """
    config = _promoted(composed)
    run_length.choose(config, config.typed)
    for group in ("dataset", "model", "topology", "sampling", "schedule", "compression"):
        _drop_settings_of_another(config, group)
    _drop_newer_settings(config)
    if config.launcher.on_slurm:
        slurm_settings.resolve(config)
    elif config.gpus_per_node is None:
        config["gpus_per_node"] = config.cluster.get("gpus_per_node", 1) if config.launcher.simulated else 1
    _resolve_launcher(config)
    _resolve_virtual(config)
    method.resolve(config)  # from here on torch is loaded
    _resolve_device(config)
    _resolve_threads(config)
    if config.record_every is None and not config.launcher.simulated:
        config["record_every"] = 1
    if config.warmup_iterations is None:  # caches and buffers warm up, a model of them does not
        config["warmup_iterations"] = 0 if config.launcher.simulated else 10
    if config.timing_only:
        _resolve_batch(config, config.problem.train_samples)
        run_length.resolve(config, make.iterations_per_epoch(config))
        make_graph(config, make_algorithm(config), config.workers, make.iterations_per_epoch(config))
        dataset = None
    else:
        dataset = _prepared_dataset(json.dumps(config.dataset), config.dry_run)  # once for all cells of a sweep
        _resolve_batch(config, dataset.train_size)
        if getattr(dataset, "judged_by", "top1") == "loss":
            config["judged_by"], config["tokens_per_sample"] = "loss", dataset.shape[0]
            if (bytes_per_token := getattr(dataset, "bytes_per_token", None)) is not None:
                config["bytes_per_token"] = bytes_per_token
        sampler = make_sampler(config, dataset)
        run_length.resolve(config, sampler.iterations_per_epoch)
        _check_parts(config, dataset, sampler)
    if config.launcher.has_cluster:
        make.check(config)
    if config.launcher.emulated:
        limits.check(config)
    if getattr(dataset, "is_sampled", False):
        dataset = _evaluated_as_before(config) or dataset
    provenance.enter(config, dataset)
    if not config.dry_run:
        check_writable(config.results_dir)
    return config


def _promoted(composed: Composed) -> Config:
    """Turn the object itself into a `Config`: callers rely on `resolve` working in place."""
    if not isinstance(composed, Settings):
        return Config(composed)
    composed.__class__ = Config  # type: ignore[assignment]
    return cast("Config", composed)


class Resolver:
    """`resolve` for the cells of one command: of those that differ in the seed alone, the first is checked for all."""

    def __init__(self) -> None:
        self._known: dict[str, bytes] = {}

    def __call__(self, config: Composed) -> Config:
        seed = config.seed
        rest = json.dumps({**config, "seed": None})
        if rest in self._known:
            config.update(pickle.loads(self._known[rest]) | {"seed": seed})  # as `resolve` does, in place
            return _promoted(config)
        resolved = resolve(config)
        if not any(key in resolved for key in PROVENANCE):  # or else each run has its own: see `provenance.enter`
            self._known[rest] = pickle.dumps(resolved)
        return resolved


def steps_of(config: Config) -> int:
    """How many steps each worker takes, in a resolved configuration that trains."""
    if config.steps is not None:
        return config.steps
    dataset = _prepared_dataset(json.dumps(config.dataset), config.dry_run)
    return configs.iterations(config, make_sampler(config, dataset).iterations_per_epoch)


def _own_defaults(config: Config, group: str) -> dict[str, Any]:
    """What the option that was chosen has, where another `_target_` was put in its place; else nothing."""
    option = config.choices.get(group)
    return ledger().get(f"{group}/{option}", {}) if chosen(config, group) != option else {}


def _drop_settings_of_another(config: Config, group: str) -> None:
    """Drop what belongs to the chosen option where another `_target_` was typed in its place, unless that takes it.

    Graphs, samplings and schedules keep what they take, for they are often variants of the option; data sets and models
    keep only what they cannot do without.
    """
    if defaults := _own_defaults(config, group):
        node = config[group]
        parameters = inspect.signature(locate(node["_target_"], group)).parameters.values()
        is_variant = group not in ("dataset", "model")
        if is_variant and any(each.kind is each.VAR_KEYWORD for each in parameters):
            return
        needed = {each.name for each in parameters if is_variant or each.default is each.empty}
        for key in defaults.keys() & node.keys() - needed - {"_target_"}:
            if f"{group}.{key}" not in config.typed:
                del node[key]


def _drop_newer_settings(config: Config) -> None:
    """A user's data set that is based on `text` or `imagenet` does not inherit the settings that these got later."""
    node = config.dataset
    if not has_own_dataset(config):
        return
    if "loader_processes" in node and node["loader_processes"] is None:
        node["loader_processes"] = LOADERS
    newer = later("dataset") | {"evaluated_samples": node.get("evaluated_samples")}
    if {"by_name", "token_bits"} <= node.keys() or {"loader_processes", "resize"} <= node.keys():
        named = inspect.signature(locate(node["_target_"], "dataset")).parameters
        for key in newer.keys() & node.keys():
            is_wanted = f"dataset.{key}" in config.typed or (key in named and node[key] is not None)
            if node[key] == newer[key] and not is_wanted:
                del node[key]


def _evaluated_as_before(config: Config) -> Dataset | None:
    """The text without sampling, if a released version has made this very run: then it is found, or continued."""
    is_default = "evaluated_samples" in config.dataset and "dataset.evaluated_samples" not in config.typed
    if config.rerun or not is_default or not provenance.predates_sampling(config):
        return None
    before, said = copy.deepcopy(config), {**notes}
    before["dataset"]["evaluated_samples"] = None
    dataset = _prepared_dataset(json.dumps(before["dataset"]), config.dry_run)
    notes.clear()
    notes.update(said)
    provenance.enter(before, dataset)
    if not run_folder(before).exists():
        return None
    notes["runs from an earlier version keep evaluating all held-out text; rerun=true makes them again"] = None
    config["dataset"] = before["dataset"]
    return dataset


def _chosen(config: Config, group: str) -> str:
    """An option as it was typed, or the `_target_` in its place."""
    if _own_defaults(config, group):
        return f"{group}._target_={chosen(config, group)}"
    return f"{group}={config.choices[group]}"


def _resolve_batch(config: Config, train_size: int) -> None:
    config["batch_size"] = config.batch_size or max(1, min(32, train_size // (8 * config.ranks)))
    config["optimizer"]["lr"] = configs.scaled_lr(config)


def _resolve_virtual(config: Config) -> None:
    """The keys of a virtual cluster belong to launcher=simulated or emulated, and these need them."""
    chosen = {group: config.choices.get(group) or "none" for group in VIRTUAL_GROUPS}
    if config.launcher.has_cluster and "inter" not in config.cluster:
        raise ConfigError(
            f"cluster={chosen['cluster']}: launcher={config.launcher.kind} needs one that says how its links "
            "are, e.g. cluster=10gbe; a file of your own begins with `defaults: [10gbe]`"
        )
    if config.launcher.simulated:
        if config.timing_only and config.evaluation.every != 1:
            raise ConfigError("evaluation.every: problem=none has nothing to evaluate; leave it out")
        if config.problem.batched:
            _check_batched(config)
        if config.checkpoint_every is not None:
            raise ConfigError(
                f"checkpoint_every={config.checkpoint_every}: a checkpoint would hold up virtual workers, and what "
                "is simulated comes out the same when it is run again; leave it out"
            )
        return
    experiment = str(config.choices.get("experiment") or "")
    for group, choice in chosen.items() if not config.launcher.emulated else ():
        if choice != "none":
            instead = f"add launcher=simulated or launcher=emulated, or leave {group} out"
            if experiment.endswith("/virtual"):
                instead = f"{experiment} has it. Leave launcher out; real processes have scale=laptop and scale=paper"
            raise ConfigError(f"{group}={choice}: is for a virtual cluster; {instead}")
    modelled = ("cost.message_bytes", "cost.seconds_per_gradient", "failures.plan")
    set_for_it = [key for key in modelled if configs.select(config, key)]
    if config.failures["collective"] == "continue":
        set_for_it.append("failures.collective=continue")
    if set_for_it and not config.launcher.emulated:
        raise ConfigError(
            f"{set_for_it[0]}: is for a virtual cluster; add launcher=simulated or launcher=emulated, or leave it out"
        )
    if config.timing_only:
        raise ConfigError("problem=none: asks for the time only, which needs a virtual clock; add launcher=simulated")
    if config.problem.batched:
        raise ConfigError("problem.batched=true: is for virtual workers; add launcher=simulated, or leave it out")


def _check_batched(config: Config) -> None:
    problem = config["problem"] | {"accumulate": config["problem"].get("accumulate", 1) > 1}
    for key in ("autocast", "channels_last", "compile", "accumulate"):
        if problem[key]:
            raise ConfigError(f"problem.batched=true: cannot be combined with problem.{key}; leave one of them out")


def _resolve_launcher(config: Config) -> None:
    launcher, processes = config["launcher"], config.ranks
    if config.launcher.has_cluster or config.launcher.on_slurm:
        return
    if config.choices["launcher"] == "auto":
        room = 8 * cores()
        if processes > room:
            raise ConfigError(
                f"nodes={config.nodes} gpus_per_node={config.gpus_per_node}: {processes} processes are too many "
                f"for this machine's {cores()} cores; launcher=simulated runs them as virtual workers, "
                "launcher=local starts them all the same"
            )
    if launcher["kind"] != "local":
        raise ConfigError(
            f"launcher.kind={launcher['kind']}: is unknown; use launcher=auto, local, slurm, emulated or simulated"
        )
    rendezvous, node_rank = launcher.get("rendezvous"), launcher.get("node_rank") or 0
    if rendezvous is None and node_rank != 0:
        raise ConfigError(f"launcher.node_rank={node_rank}: needs launcher.rendezvous=host:port, the address of node 0")
    if not isinstance(node_rank, int) or not 0 <= node_rank < config.nodes:
        raise ConfigError(f"launcher.node_rank={node_rank}: must be between 0 and nodes - 1 = {config.nodes - 1}")
    if rendezvous is not None:
        host, _, port = str(rendezvous).rpartition(":")
        if not host or not port.isdigit() or not 0 < int(port) < 65536:
            raise ConfigError(f"launcher.rendezvous={rendezvous}: must be host:port, e.g. 10.0.0.1:29500")


def local_ranks(config: Config) -> int:
    """Processes that this machine starts."""
    config = Config.of(config)
    servers = config.servers
    if not config["launcher"].get("rendezvous"):
        return config.processes
    if servers:
        raise ConfigError(
            f"launcher.rendezvous={config.launcher.rendezvous}: {chosen(config, 'algorithm')} has a parameter "
            "server, which launcher=local can start on one machine only; leave it out, or use launcher=simulated"
        )
    return int(config.gpus_per_node)


def _resolve_device(config: Config) -> None:
    if config.launcher.on_slurm:
        _resolve_device_on_slurm(config)
        return
    import torch

    gpus, virtual = torch.cuda.device_count(), config.launcher.simulated
    processes = 1 if virtual else local_ranks(config) - config.servers  # a server is a task of the CPU
    if config.device == "auto":
        config["device"] = "cuda" if gpus >= processes else "cpu"
    if config.device == "cuda" and gpus == 0:
        raise ConfigError("device=cuda: torch sees no GPU here; use device=cpu, or install a CUDA driver")
    if virtual:
        if config.backend != "auto":
            raise ConfigError(f"backend={config.backend}: virtual workers need none; leave it out")
        config["backend"] = None
        return
    if config.backend == "auto":
        between_gpus = config.device == "cuda" and not config.asynchronous and not config.launcher.emulated
        config["backend"] = "nccl" if between_gpus else "gloo"
    if config.backend == "nccl" and config.launcher.emulated:
        raise ConfigError("backend=nccl: goes round the links of emulated hosts; leave it out, and gloo uses them")
    if config.backend == "nccl" and (config.device != "cuda" or gpus < processes):
        raise ConfigError(
            f"backend=nccl: needs device=cuda and one GPU per process ({processes}), this machine has {gpus}; "
            "backend=gloo shares GPUs between processes, device=cpu needs none"
        )


def _resolve_device_on_slurm(config: Config) -> None:
    """What the nodes of the job will have; this machine, where it is submitted, need not have it."""
    if config.device == "auto":
        config["device"] = "cuda"
    if config.backend == "auto":
        config["backend"] = "nccl" if config.device == "cuda" and not config.asynchronous else "gloo"
    if config.backend == "nccl" and config.device != "cuda":
        raise ConfigError("backend=nccl: needs device=cuda; leave one of them out")


def _resolve_threads(config: Config) -> None:
    threads = config.threads_per_worker
    if config.launcher.on_slurm:  # see slurm_settings.resolve
        return
    if threads > 1 and threads > cores():
        raise ConfigError(f"threads_per_worker={threads}: this machine has {cores()} cores; use fewer")


@lru_cache(maxsize=4)
def _prepared_dataset(frozen: str, dry_run: bool) -> Dataset:
    return prepare_dataset(json.loads(frozen), dry_run=dry_run)


def _without_download(config: Config) -> Node:
    """The `model` node; in a dry run without the weights that torchvision would fetch."""
    model = config.model
    if not config.dry_run or not model.get("weights") or not model["_target_"].startswith("torchvision."):
        return model
    notes[f"model.weights={model['weights']}: without dry_run, it is downloaded unless it is there"] = None
    return model | {"weights": None}


def _check_parts(config: Config, dataset: Dataset, sampler: Sampler) -> None:
    """Build every part as a rank will, and let each refuse what it cannot do."""
    import torch

    from distsgd.runner.network import changed_attribute, keeps_state, parameter_bytes
    from distsgd.runner.optimizer import LocalOptimizer

    make_graph(config, make_algorithm(config), config.workers, sampler.iterations_per_epoch)
    span = make_span(config, sampler.iterations_per_epoch)
    local = LocalOptimizer(config.optimizer, config.schedule, torch.zeros(1), span)
    if config.servers > 1 and local.by_layer is not None:
        raise ConfigError(
            f"server.shards={config.servers}: {_chosen(config, 'optimizer')} treats layers apart, and each server "
            "has parts of some; use one server, or another optimiser"
        )
    try:
        local.descend(torch.zeros(1), torch.zeros(1))
    except (RuntimeError, TypeError) as error:
        name = config.optimizer["_target_"]
        raise ConfigError(f"optimizer._target_={name}: cannot take a step from a gradient alone ({error})") from error
    parts = config["problem"].get("accumulate", 1)
    if config.batch_size % parts:
        raise ConfigError(
            f"problem.accumulate={parts}: batch_size={config.batch_size} does not divide into so many equal parts"
        )
    chosen = _chosen(config, "model"), _chosen(config, "dataset")
    model = _without_download(config)
    keeps = keeps_state(model, dataset.shape, dataset.classes, chosen)
    if config.problem.batched and keeps:
        raise ConfigError(
            f"problem.batched=true: {chosen[0]} has BatchNorm or dropout, whose state each "
            "worker keeps for itself; leave it out, or choose mlp or lenet"
        )
    changed = changed_attribute(model, dataset.shape, dataset.classes, chosen)
    if config.launcher.simulated and changed is not None:
        raise ConfigError(
            f"{chosen[0]}: changes its attribute {changed} while it trains, which virtual workers would share; make it "
            "a buffer (self.register_buffer), of which each has its own, or choose launcher=local"
        )
    workers, size = config.workers, parameter_bytes(model, dataset.shape, dataset.classes, chosen)
    if config.launcher.simulated and config.device == "cpu" and workers * size > memory():
        raise ConfigError(
            f"nodes={config.nodes} gpus_per_node={config.gpus_per_node}: the parameters of {workers} virtual "
            f"workers alone take {workers * size / 1e9:.3g} GB, and there are {memory() / 1e9:.3g} GB here; use "
            "fewer, a smaller model, or problem=none for the time alone"
        )
    if config.launcher.emulated:
        limits.settle_pace(config, size, chosen[0])
    if config.tensorboard:
        try:
            import torch.utils.tensorboard
        except ImportError as error:
            raise ConfigError("tensorboard=true: is not installed; pip install 'distsgd[tensorboard]'") from error
