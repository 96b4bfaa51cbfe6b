"""summary.json: what a finished run comes to."""

from __future__ import annotations

from collections.abc import Mapping

from torch import Tensor

from distsgd.runner import config as configs
from distsgd.runner.identity import VIRTUAL_GROUPS, chosen, identity, provenance, settings, variant
from distsgd.runner.runs.files import Row, finite
from distsgd.runner.schema import Config


def summarise(
    config: Config,
    totals: Tensor,
    final: Row,
    per_epoch: int,
    staleness: Mapping[int, int] | None = None,
    restarts: int = 0,
    late_s: float | None = None,
) -> Row:
    """The summary of a run.

    Args:
        totals: (processes or virtual workers, 9), `Recorder.totals()` of each. The summary has their means, but
            training ends with the last of them, for which the others wait.
        final: the scores of the last evaluation.
        staleness: how often what was merged was how many steps old, over all workers and servers.
        restarts: how often it went on from a checkpoint.
        late_s: by which gradients took longer than they were to take, in the mean; None where they take what they take.
    """
    merged = sum((staleness or {}).values())
    *_, compute_s, _, data_s, bytes_sent, _, _ = totals.mean(0).tolist()
    training_s, *_, suspended_s, _ = totals.max(0).values.tolist()
    warm = totals[~totals[:, 1].isnan()]  # those that got beyond their warm-up; where none did it is not known
    iteration_s, diverged_at = finite(float(warm.mean(0)[1])), finite(float(totals[:, -1].min()))
    choices, timing_only, has_cluster = config.choices, config.timing_only, config.launcher.has_cluster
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
        "backend": config.backend,
        "nodes": config.nodes,
        "gpus_per_node": config.gpus_per_node,
        "workers": config.workers,
        "batch_size": config.batch_size,
        "global_batch_size": config.global_batch_size,
        "lr": config.optimizer["lr"],
        "seed": config.seed,
        "epochs": config.epochs,
        "iterations": configs.iterations(config, per_epoch) if diverged_at is None else int(totals[:, 2].max()),
        "evaluated_model": config.evaluated_model,
        **_of_text(config, per_epoch),
        **final,
        "diverged_at": None if diverged_at is None else int(diverged_at),
        "training_time_s": training_s,
        "epoch_time_s": None if iteration_s is None else iteration_s * per_epoch,
        "iteration_time_s": iteration_s,
        "compute_s": compute_s,
        "wait_s": training_s - compute_s - data_s,
        "data_s": data_s,
        "suspended_s": suspended_s,
        "staleness": ",".join(f"{age}:{count}" for age, count in sorted((staleness or {}).items())),
        "staleness_mean": sum(age * n for age, n in (staleness or {}).items()) / merged if merged else None,
        "bytes_sent": round(bytes_sent * config.gpus_per_worker),
        "restarts": restarts,
        **({} if late_s is None else {"late_s": late_s}),
    }


def _of_text(config: Config, per_epoch: int) -> Row:
    """What a run has that learns from text: how it is judged, and how many tokens it was trained on."""
    told: Row = {key: config[key] for key in ("judged_by", "bytes_per_token") if key in config}
    if "tokens_per_sample" in config:
        samples = configs.iterations(config, per_epoch) * config.global_batch_size
        told["tokens"] = samples * config.tokens_per_sample
    return told
