"""Corrections of wrong results: what tells a run made since from one that the same command made before.

A configuration that one concerns has its name under `corrections`, in config.yaml and in the run's identity. So the
command makes the run again, beside the earlier one, and says why; tables and lists keep the two apart. Every other
configuration keeps its identity.

To enter one, in the commit that mends what was wrong, append to CORRECTIONS:

    Correction(
        "sasgd_weight_decay",
        "SASGD with sums=gradients left weight decay out",
        lambda config: uses(config, "distsgd.algorithms.sasgd.SASGD") and bool(config["optimizer"].get("weight_decay")),
    ),

`concerns` is asked about the configuration as composed, where what was left open (batch_size, device, optimizer.lr) is
null. Let it hold for those whose numbers have changed, and for no others: they would be run again for nothing. An entry
stays for good, as it is: run folders have its name.

Some corrections depend on what the files hold. These are in OF_DATA, and a data set lists the ones that apply to it in
its attribute `corrections`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from distsgd.runner.build import targets

if TYPE_CHECKING:
    from distsgd.runner.schema import Settings


@dataclass(frozen=True)
class Correction:
    """
    Args:
        name: a word or a few, joined by underscores.
        wrong: what was, as part of a sentence: "SASGD with sums=gradients left weight decay out".
        concerns: whether the results of a configuration have changed by it.
    """

    name: str
    wrong: str
    concerns: Callable[[Settings], bool]


CORRECTIONS: tuple[Correction, ...] = (
    Correction(
        "sasgd_weight_decay",
        "SASGD with sums=gradients left weight decay out",
        lambda config: (
            uses(config, "distsgd.algorithms.sasgd.SASGD")
            and config["algorithm"].get("sums") != "steps"
            and decays(config)
        ),
    ),
    Correction(
        "downpour_weight_decay",
        "Downpour's server took weight decay once a push, at its own x, and not with each gradient",
        lambda config: (
            uses(config, "distsgd.algorithms.downpour.Downpour") and decays(config) and not decoupled(config)
        ),
    ),
    Correction(
        "evaluated_late",
        "a virtual run whose workers take mini-batches from one another was scored when the slowest had ended a step",
        lambda config: (
            config["launcher"]["kind"] == "simulated"
            and config["algorithm"].get("budget") == "shared"
            and config["problem"].get("kind") != "none"
            and evaluates_meanwhile(config)
        ),
    ),
)
OF_READING = {
    "text_markup": "JSON or a table was misread, for example as plain text with its markup",
    "text_split": "validation files, test files or scripts were mixed into the text",
    "token_width": "token files were read with the wrong number of bits",
    "document_marks": "the mark between documents was missing, or was read as ordinary characters",
    "sampled_evaluation": "evaluation now takes a sample of the held-out text (dataset.evaluated_samples=null: all)",
}
"""These change the data's fingerprint, so they stay out of the identity: the same tokens make the same run."""
OF_DATA = OF_READING | {
    "tokenizer_ids": "the model had fewer tokens than the tokenizer's largest id needs",
    "float_scale": "the samples were scaled by a factor of 255 that their mean and std contradict",
}


def uses(config: Settings, *classes: str) -> bool:
    """Whether the method, or one inside it, is one of these `_target_`s."""
    return not {*classes}.isdisjoint(targets(config["algorithm"]))


def decays(config: Settings) -> bool:
    """Whether steps are taken, and with a weight decay."""
    return config["problem"].get("kind") != "none" and bool(config["optimizer"].get("weight_decay"))


def evaluates_meanwhile(config: Settings) -> bool:
    """Whether a run has evaluations before the one at its end."""
    every, steps = config["evaluation"].get("every_steps"), config.get("steps")
    if every is None:
        return steps is not None or bool(config["evaluation"]["every"] < config["epochs"])
    return steps is None or bool(every < steps)


def decoupled(config: Settings) -> bool:
    """Whether the weight decay is AdamW's, no part of the gradient."""
    optimizer = config["optimizer"]
    return optimizer.get("_target_") == "torch.optim.AdamW" or bool(optimizer.get("decoupled_weight_decay"))


def concerning(config: Settings) -> list[str]:
    """The names of those that concern a configuration."""
    return [each.name for each in CORRECTIONS if each.concerns(config)]


def wrong(names: list[str]) -> str:
    """What was wrong before these."""
    known = {each.name: each.wrong for each in CORRECTIONS} | OF_DATA
    return "; ".join(known.get(name, name) for name in names)
