"""Builds summary.json, the results of a finished run."""

from collections.abc import Mapping

import torch
from torch import Tensor

from distsgd.runner.problems.precision import precision_on
from distsgd.runner.runs import own_values
from distsgd.runner.runs.files import Row, finite
from distsgd.runner.runs.throughput import throughput
from distsgd.runner.settings import config as configs
from distsgd.runner.settings.identity import VIRTUAL_GROUPS, chosen, identity, provenance, settings, variant
from distsgd.runner.settings.schema import Config


def gpu_of(config: Config) -> str | None:
    """Return the name of this process's GPU."""
    return torch.cuda.get_device_name() if config.device == "cuda" else None


def _tuning(config: Config) -> Row:
    """Mark a tuning run, or a run whose values a search has chosen."""
    settings = config.tuning
    if settings.trial:
        return {"trial": True}
    return {"tuned": settings.key} if settings.key else {}


def summarise(
    config: Config,
    totals: Tensor,
    final: Row,
    per_epoch: int,
    staleness: Mapping[int, int] | None = None,
    restarts: int = 0,
    late_s: float | None = None,
    missed: Row | None = None,
) -> Row:
    """Return the summary of a run. The training time is that of the slowest worker.

    Args:
        totals: `Recorder.totals()` of each process or virtual worker, shape (n, 9).
        final: the scores of the last evaluation.
        staleness: the number of merged updates for each age in steps.
        late_s: the mean time by which emulated gradients overran their modelled duration.
        missed: what failures have cost, if the run goes on without absent workers.
    """
    staleness = staleness or {}
    merged, planned = sum(staleness.values()), configs.iterations(config, per_epoch)
    taken = final.get("stopped_at", planned)
    tokens = taken * config.global_batch_size * config.get("tokens_per_sample", 0)
    *_, compute_s, _, data_s, bytes_sent, _, _ = totals.mean(0).tolist()
    training_s, *_, suspended_s, _ = totals.max(0).values.tolist()
    warm = totals[~totals[:, 1].isnan()]  # only workers that finished their warm-up know their time per iteration
    iteration_s, diverged_at = finite(float(warm.mean(0)[1])), finite(float(totals[:, -1].min()))
    choices, timing_only, has_cluster = config.choices, config.timing_only, config.launcher.has_cluster
    gpu, batch = gpu_of(config), config.global_batch_size * (missed or {}).get("present_share", 1)
    has_samples = not (timing_only or config.is_analytic)
    speed = throughput(config, batch / iteration_s, gpu) if iteration_s and has_samples else {}
    return {
        "identity": identity(config),
        "experiment": choices.get("experiment"),
        **{group: chosen(config, group) for group in ("algorithm", "topology", "problem")},
        **{group: None if timing_only else chosen(config, group) for group in ("dataset", "model")},
        **{group: chosen(config, group) for group in ("optimizer", "schedule", "sampling")},
        "variant": variant(config),
        "settings": settings(config),
        **provenance(config),
        "launcher": config.launcher.kind,
        "clock": "virtual" if config.launcher.simulated else "wall",
        **{group: choices[group] if has_cluster else None for group in VIRTUAL_GROUPS},
        "time_as_for": configs.time_as_for(config) if has_cluster else None,
        "device": config.device,
        **({"gpu": gpu} if gpu else {}),
        "precision": precision_on(config, torch.device(config.device)),
        "backend": config.backend,
        "nodes": config.nodes,
        "gpus_per_node": config.gpus_per_node,
        "workers": config.workers,
        "batch_size": config.batch_size,
        "global_batch_size": config.global_batch_size,
        "lr": config.optimizer["lr"],
        **_tuning(config),
        "seed": config.seed,
        "epochs": config.epochs,
        "iterations": taken if diverged_at is None else int(totals[:, 2].max()),
        "evaluated_model": config.evaluated_model,
        **{key: config[key] for key in ("judged_by", "bytes_per_token") if key in config},
        **({"own_loss": config.problem.loss["_target_"]} if config.problem.loss else {}),
        **({"tokens": tokens} if tokens else {}),
        **final,
        **own_values.listed(final),
        "diverged_at": None if diverged_at is None else int(diverged_at),
        "training_time_s": training_s,
        "epoch_time_s": None if iteration_s is None else iteration_s * per_epoch,
        "iteration_time_s": iteration_s,
        **speed,
        "compute_s": compute_s,
        "wait_s": max(0.0, training_s - compute_s - data_s),  # it may round to -1e-17
        "data_s": data_s,
        "suspended_s": suspended_s,
        "staleness": ",".join(f"{age}:{count}" for age, count in sorted(staleness.items())),
        "staleness_mean": sum(age * n for age, n in staleness.items()) / merged if merged else None,
        "bytes_sent": round(bytes_sent * config.gpus_per_worker),
        "restarts": restarts,
        **({} if late_s is None else {"late_s": late_s}),
        **(missed or {}),
    }
