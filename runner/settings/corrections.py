"""The record of bug fixes that changed results.

An affected run lists the fix under `corrections`, which is part of its identity. So the same command makes a new run
beside the wrong one and says why, and tables keep the two apart. All other runs keep their identity.

Add an entry in the commit that fixes such a bug, and never change it: run folders depend on it. A fix that depends on
the content of data files goes into OF_DATA, and a dataset lists those that apply in its attribute `corrections`.
"""

import copy
from collections.abc import Callable, Container, Iterator
from dataclasses import dataclass
from typing import Any

from distsgd.core.conf.build import targets
from distsgd.runner.settings.schema import Config, Settings


@dataclass(frozen=True)
class Correction:
    name: str
    wrong: str  # completes the sentence "made again, because ..."
    concerns: Callable[[Settings], bool]  # true only if results changed; batch_size, device and lr may still be open


def uses(config: Settings, *classes: str) -> bool:
    """Return whether the method, or a method inside it, is one of these `_target_`s."""
    return not {*classes}.isdisjoint(targets(config["algorithm"]))


def decays(config: Settings) -> bool:
    """Return whether the run trains with weight decay."""
    return not config.timing_only and bool(config["optimizer"].get("weight_decay"))


def decoupled(config: Settings) -> bool:
    """Return whether the weight decay is separate from the gradient, as in AdamW."""
    optimizer = config["optimizer"]
    return optimizer.get("_target_") == "torch.optim.AdamW" or bool(optimizer.get("decoupled_weight_decay"))


def _sasgd_decays(config: Settings) -> bool:
    return uses(config, "distsgd.algorithms.sasgd.SASGD") and decays(config) and config.algorithm.get("sums") != "steps"


def _downpour_decays(config: Settings) -> bool:
    return uses(config, "distsgd.algorithms.downpour.Downpour") and decays(config) and not decoupled(config)


def _downpour_lags(config: Settings) -> bool:
    if config.timing_only or config.shares_work or not uses(config, "distsgd.algorithms.downpour.Downpour"):
        return False
    schedule = config["schedule"]
    warms_up = schedule.get("warmup_epochs") or schedule.get("warmup_steps")
    is_constant = schedule["_target_"] == "distsgd.runner.schedules.Constant" and not warms_up
    return config.algorithm.get("n_fetch") != 1 and not is_constant


def _evaluated_late(config: Settings) -> bool:
    return config.launcher.simulated and config.shares_work and not config.timing_only and evaluates_meanwhile(config)


def _without_rule(node: Any) -> Iterator[dict[str, Any]]:
    """Yield the nodes of SparseLoCo that name no rule, also inside other methods."""
    if isinstance(node, dict):
        if node.get("_target_") == "distsgd.algorithms.sparseloco.SparseLoCo" and "rule" not in node:
            yield node
        for inner in node.values():
            yield from _without_rule(inner)


def _has_no_rule(config: Settings) -> bool:
    return any(_without_rule(config["algorithm"]))


def method_as_begun(config: Settings) -> dict[str, Any]:
    """Return the method's node. A run that began before SparseLoCo had several rules keeps the one of that time."""
    from distsgd.algorithms.sparseloco import RELEASED  # it imports torch

    method: dict[str, Any] = copy.deepcopy(config["algorithm"])
    for node in () if "sparseloco_rule" in config.get("corrections", ()) else _without_rule(method):
        node |= RELEASED | node
    return method


def _is_capped(config: Settings) -> bool:
    node = config["sampling"]
    is_ours = node.get("_target_") == "distsgd.runner.data.splits.dirichlet"
    return is_ours and node.get("capped") is True and not config.timing_only


def sampling_as_begun(config: Settings) -> dict[str, Any]:
    """Return the sampling's node. A run that began before capped shards had one size keeps its own."""
    is_older = _is_capped(config) and "equal_shards" not in config.get("corrections", ())
    return {**config["sampling"], **({"capped": "unequal"} if is_older else {})}


def _has_clients(config: Settings) -> bool:
    return bool(config.clients) and not config.timing_only


def _has_server(config: Settings) -> bool:
    return uses(config, *(f"distsgd.algorithms.fedavg.{name}" for name in ("FedAvg", "FedProx", "Scaffold")))


def evaluates_meanwhile(config: Settings) -> bool:
    """Return whether the run is evaluated before its end."""
    if config.evaluation.every_steps is None:
        return config.steps is not None or config.evaluation.every < config.epochs
    return config.steps is None or config.evaluation.every_steps < config.steps


CORRECTIONS: tuple[Correction, ...] = (
    Correction("sasgd_weight_decay", "SASGD with sums=gradients left weight decay out", _sasgd_decays),
    Correction("downpour_weight_decay", "Downpour applied weight decay per push, not per gradient", _downpour_decays),
    Correction("evaluated_late", "evaluations waited for the slowest virtual worker to end its step", _evaluated_late),
    Correction("sparseloco_rule", "SparseLoCo overshot where its workers agreed", _has_no_rule),
    Correction("equal_shards", "sampling.capped=true gave unequal shards, unlike the split of Lin et al.", _is_capped),
    Correction("downpour_schedule", "the schedule of Downpour's workers stood still at each fetch", _downpour_lags),
    Correction("uniform_clients", "each worker drew among clients of its own, and kept their state", _has_clients),
    Correction("server", "the scored model, its weights and the bytes were not a federated server's", _has_server),
)
OF_READING = {
    "text_markup": "JSON or a table was misread, for example as plain text with its markup",
    "text_split": "validation files, test files or scripts were mixed into the text",
    "token_width": "token files were read with the wrong number of bits",
    "document_marks": "the mark between documents was missing, or was read as ordinary characters",
    "model_tokens": "the text lacked the special, begin or end tokens of the model's tokenizer",
    "sampled_evaluation": "evaluation now takes a sample of the held-out text (dataset.evaluated_samples=null: all)",
}
"""These change the data's fingerprint, so they stay out of the identity: the same tokens make the same run."""
OF_DATA = OF_READING | {
    "tokenizer_ids": "the model had fewer tokens than the tokenizer's largest id needs",
    "float_scale": "the samples were scaled by a factor of 255 that their mean and std contradict",
    "transparency": "transparent pixels had no background, so a drawing could become all black",
    "channels_last": "the height of images with their channels last was taken for their channels",
}
OF_MODEL = {
    "recomputed_dropout": "activation checkpointing drew other dropout masks than the forward pass",
    "extra_loss": "the model's own terms of the loss, such as the balance of its experts, were left out",
    "complex_numbers": "the model's complex tensors lost their imaginary part",
    "class_order": "the classifier's outputs were taken for other classes than its config.json says",
    "token_rows": "rows of token numbers were standardised before the model looked them up",
    "mean_statistics": "the mean model was scored with worker 0's BatchNorm statistics",
    "eval_mode": "a part of the model that belongs in eval() was trained in training mode",
    "accumulation_hooks": "the hooks of register_post_accumulate_grad_hook were left out",
    "copied_model": "the simulator trained a copy of the model, which lacked its hooks or closures",
    "shared_generators": "virtual workers shared a random generator that each real process has for itself",
    "scored_batches": "the model's scores depend on their batches, and the simulator had others than real processes",
    "declared_size": "the bytes of the compression's tensors were counted, and not its share",
}
"""These depend on the model or on a user's method, and are found when they are tried before the launch."""


def concerning(config: Settings) -> list[str]:
    """Return the names of the corrections that apply to a run."""
    return [each.name for each in CORRECTIONS if each.concerns(config)]


def add(config: Config, found: Container[str]) -> None:
    """Record those of OF_MODEL that were found to apply."""
    if new := [name for name in OF_MODEL if name in found and name not in config.corrections]:
        config["corrections"] = [*config.corrections, *new]


def wrong(names: list[str]) -> str:
    """Describe the bugs that these corrections fixed."""
    known = {each.name: each.wrong for each in CORRECTIONS} | OF_DATA | OF_MODEL
    return "; ".join(known.get(name, name) for name in names)
