"""Writes the runs of a sweep, with whole configurations and invented numbers, for the tests of the reports."""

import hashlib
import json
from pathlib import Path
from typing import Any

from fake_runs import make_summary

from distsgd.runner.settings.identity import GROUPS

OPTIONS = {"dataset": "digits", "model": "mlp", "optimizer": "sgd", "schedule": "cosine", "sampling": "label_skew"}
OPTIONS |= {"problem": "supervised", "compression": "none"}
STEPS_PER_EPOCH = 11
COPIED = ("nodes", "gpus_per_node", "batch_size", "epochs", "seed", "evaluated_model")  # to the configuration


def write(
    results: Path,
    algorithm: str = "dpsgd",
    topology: str = "ring",
    *,
    typed: dict[str, Any] | None = None,
    unnamed: dict[str, Any] | None = None,
    losses: tuple[float | None, ...] = (1.0, 0.5, 0.25, 0.2),
    **keys: Any,
) -> Path:
    """Write a run of 4 epochs with one evaluation per loss. With fewer losses it stops early, and None is NaN.

    `typed` are dotted settings that the summary lists too, and `unnamed` are only in the configuration.
    """
    typed = typed or {}
    identity = hashlib.sha256(repr((algorithm, topology, typed, unnamed, keys)).encode()).hexdigest()[:12]
    told = {key: f"{key.removeprefix('algorithm.')}={value}" for key, value in typed.items()}
    if "lr" in keys:
        told["lr"] = f"optimizer.lr={'tune' if keys.get('tuned') else keys['lr']}"
    variant = ", ".join(text for key, text in told.items() if key.startswith("algorithm."))
    settings = ", ".join(text for key, text in told.items() if not key.startswith("algorithm."))
    rows = [_evaluation(epoch, loss) for epoch, loss in enumerate(losses, 1)]
    last = rows[-1]["step"]
    ending = {"iterations": last, "diverged_at": last if losses[-1] is None else None}
    ending |= {"stopped_at": last} if len(losses) < 4 else {}
    scores = {key: value for key, value in rows[-1].items() if key not in ("epoch", "step", "time_s")}
    named = {"algorithm": algorithm, "topology": topology, "variant": variant, "settings": settings, "lr": 0.05}
    summary = make_summary(identity=identity, epochs=4, **(OPTIONS | named | scores | ending | keys))
    config: dict[str, Any] = {group: {} for group in GROUPS} | {key: summary[key] for key in COPIED}
    config |= {"choices": {group: summary[group] for group in GROUPS}, "launcher": {"kind": "local"}}
    config["algorithm"]["worker"] = "node"
    for key, value in ({"optimizer.lr": summary["lr"]} | typed | (unnamed or {})).items():
        group, _, name = key.partition(".")
        config.setdefault(group, {})[name] = value
    del summary["compression"]
    if summary["problem"] == "supervised":
        for each in (summary, *rows):
            del each["distance_to_optimum"]
    folder = results / "runs" / algorithm / identity
    folder.mkdir(parents=True)
    (folder / "config.yaml").write_text(json.dumps(config))
    (folder / "summary.json").write_text(json.dumps(summary))
    (folder / "evaluations.jsonl").write_text("".join(f"{json.dumps(row)}\n" for row in rows))
    return folder


def _evaluation(epoch: int, loss: float | None) -> dict[str, Any]:
    top1 = 0.1 if loss is None else 1 / (1 + loss)
    return {
        "epoch": epoch,
        "step": STEPS_PER_EPOCH * epoch,
        "time_s": 2.0 * epoch,
        "bytes_sent": 1000 * epoch,
        "top1_mean_model": top1,
        "top5_mean_model": (1 + top1) / 2,
        "loss_mean_model": loss,
        "train_loss": loss and loss / 2,
        "distance_to_optimum": loss and loss**0.5,
    }
