"""Warnings about settings with which several machines are known to learn less than one.

Each rule rests on runs of the study text/example, and a test holds the rules against those runs.
"""

from __future__ import annotations

from collections.abc import Iterator

from distsgd.runner.configuration.factories import make_algorithm, methods_in
from distsgd.runner.configuration.resolve import steps_of
from distsgd.runner.identity import chosen
from distsgd.runner.schema import Config

SAFE_MOMENTUM = {"outer_momentum": 0.5, "slow_momentum": 0.3, "block_momentum": 0.3}
"""The names that methods give their outer momentum, and a value that works in short runs."""
MEMORIES = 20
"""A momentum m remembers 1 / (1 - m) outer steps. As a rule of thumb, a run should be this many times as long."""
PLAIN_STEPS = "takes plain SGD steps, with which a language model learns far less than with AdamW"
STALE = "lets its server take AdamW steps along gradients that are several steps old"
POOR_ON_TEXT = {
    "sasgd": (PLAIN_STEPS, "local_sgd"),
    "hier_sasgd": (PLAIN_STEPS, "hier_avg"),
    "eamsgd": (PLAIN_STEPS, "easgd"),
    "qg_dsgdm": (PLAIN_STEPS, "dpsgd"),
    **dict.fromkeys(("async_sgd", "downpour", "grouping_sgd"), (STALE, "async_local_sgd")),
    "decoupled_momentum": ("takes sign steps, which learnt far less than AdamW in short runs on text", "error_reset"),
}
"""Why a method learns little from text with its default optimiser, and the nearest method that learns well."""


def warnings(config: Config) -> list[str]:
    """One line for each problem of a resolved configuration: why it learns badly, and what to type."""
    if config.timing_only or config.workers == 1:
        return []
    found = [*_feedback_with_adam(config)]
    if "tokens_per_sample" in config:
        found += [*_poor_on_text(config), *_outer_steps(config)]
    return [f"warning: {line}" for line in found]


def _is_adam(config: Config) -> bool:
    return "adam" in config.optimizer["_target_"].rpartition(".")[2].lower()


def _feedback_with_adam(config: Config) -> Iterator[str]:
    from distsgd.algorithms.allreduce import AllReduce

    name = chosen(config, "compression")
    is_coarse = name in ("sign", "top_k", "random_k", "power_sgd") and config["compression"]["feedback"]
    if is_coarse and _is_adam(config) and any(type(each) is AllReduce for each in methods_in(make_algorithm(config))):
        steps = f"algorithm=error_reset compression={name}, which compresses Adam's steps"
        yield (
            f"compression={name} with optimizer={chosen(config, 'optimizer')} learns less per step than no "
            "compression: error feedback hands Adam gradients that are late and wrongly scaled. "
            f"Type {'compression=int8, which needs no feedback' if name == 'power_sgd' else steps}"
        )


def _poor_on_text(config: Config) -> Iterator[str]:
    name = chosen(config, "algorithm")
    if name in POOR_ON_TEXT and "optimizer" not in config.typed:
        why, instead = POOR_ON_TEXT[name]
        yield f"{name} may learn less than one machine alone: it {why}. Type algorithm={instead}"


def _outer_steps(config: Config) -> Iterator[str]:
    """A run that is too short for its outer momentum, or that resets Adam at every outer step.

    With Muon inside, with gossip inside a block, and in Streaming DiLoCo, the defaults beat one machine.
    """
    method = config.algorithm
    key = next((key for key in SAFE_MOMENTUM if key in method), None)
    if key is None or "period" not in method or not method["_target_"].startswith("distsgd.") or not _is_adam(config):
        return
    if "fragments" in method or config.topology.get("_target_"):
        return
    momentum = 1 - 1 / config.workers if method[key] is None else method[key]
    outer_steps = steps_of(config) // method["period"]
    reasons, remedies = [], []
    if outer_steps < 2:
        reasons.append(f"algorithm.period={method['period']} lets the workers meet at most once before the end")
        remedies.append(f"algorithm.period={max(1, steps_of(config) // 30)}")
    if 0.5 < momentum < 1 and outer_steps < (needed := round(MEMORIES / (1 - momentum))):
        reasons.append(f"an outer momentum of {momentum:g} needs about {needed} outer steps, and has {outer_steps}")
        remedies.append(f"algorithm.{key}={SAFE_MOMENTUM[key]}")
    if method.get("momentum") == "reset":
        reasons.append(f"Adam's state is reset every {method['period']} steps")
        remedies.append("algorithm.momentum=keep")
    if reasons:
        name = chosen(config, "algorithm")
        yield f"{name} may learn less than one machine alone: {'; '.join(reasons)}. Add {' '.join(remedies)}"
