"""Writes a race's winner as a command for run-experiment, and as a line for a user's own loop."""

import math
import shlex
from dataclasses import replace

from distsgd.runner.cluster import make
from distsgd.runner.configuration.resolve import resolve
from distsgd.runner.planning.calibrated import adds_only_clusters
from distsgd.runner.planning.clock import accumulating
from distsgd.runner.planning.surviving import Outlook
from distsgd.runner.racing.candidates import Candidate
from distsgd.runner.racing.task import ONLY_SIMULATED, Task, composed, overridden, without
from distsgd.runner.settings.config import scaled_lr
from distsgd.runner.settings.schema import Config, Node

GPTS = {"gpt": 1e6, "gpt_10m": 1e7, "gpt_30m": 3e7, "gpt2_small": 1.2e8, "diloco_400m": 4e8}  # by their rough size


def command(task: Task, winner: Candidate, steps: float | None, outlook: Outlook | None = None) -> str:
    """`steps` is the length in gradients per machine. A length that the user has typed wins."""
    is_modelled = bool({"launcher=simulated", "launcher=emulated"} & {*task.typed})
    words = without(task.typed, *(() if is_modelled else ONLY_SIMULATED))
    words = [word for word in words if is_modelled or not adds_only_clusters(word)]
    words = [*winner.algorithm.words, *(overridden(words, ["nodes=1"]) if winner.is_alone else words)]
    if "launcher=emulated" in words and task.config.cluster["reduction"] == "nccl":
        words = overridden(words, ["cluster.reduction=gloo"])  # emulated hosts cannot use NCCL
    if "gpus_per_node=1" not in words and ":" not in winner.choice.method:
        words.append("algorithm.worker=node")
    if task.is_text and not task.has_typed("model"):
        words.append(
            f"model={min(GPTS, key=lambda name: abs(math.log(GPTS[name] / task.parameters / task.shrinkage)))}"
        )
    if not task.pretrained_optimizer:
        words.append(f"optimizer={winner.optimizer}")
    if not task.is_stand_in:
        rate = [f"optimizer.lr={winner.lr:.6g}"] if winner.lr else []
        words = overridden(words, [*rate, f"batch_size={task.config.batch_size}"])
    if (parts := winner.parts) > 1:
        real = composed(task.typed)
        larger = [f"batch_size={parts * _batch_size(task)}", f"problem.accumulate={parts * real.problem.accumulate}"]
        larger += [f"steps={length(winner, real.steps)}"] if real.steps else []
        if is_modelled:
            cost = accumulating(make.cost(task.config), task.gradient_s, parts)
            larger += [f"++cost.{key}={value}" for key, value in cost.items()]
        words = overridden(words, larger)
    if outlook:
        usable = outlook._replace(checkpoint_every=None) if "launcher=simulated" in words else outlook  # it saves none
        words = overridden(words, usable.setting.split())
    if steps and not task.has_typed("steps", "epochs", "tokens"):
        words.append(f"steps={length(winner, steps, outlook)}")
    return shlex.join(["run-experiment", *dict.fromkeys(words)])


def length(winner: Candidate, steps: float, outlook: Outlook | None = None) -> int:
    """Return the optimizer's steps for so many gradients. Absences need more."""
    return max(1, round(steps / winner.parts / (outlook.present if outlook else 1)))


def optimizer_of(task: Task, winner: Candidate) -> Node:
    """Return the optimizer of the printed command, with its learning rate."""
    if task.pretrained_optimizer:
        return task.pretrained_optimizer
    config = Config(composed(shlex.split(command(task, winner, None))[1:]))
    config |= {"batch_size": winner.parts * _batch_size(task), "gpus_per_node": config.gpus_per_node or 1}
    return config.optimizer | {"lr": float(f"{scaled_lr(config):.6g}")}


def _batch_size(task: Task) -> int:
    return task.real.batch_size if task.is_stand_in else task.config.batch_size


def own_loop(task: Task, winner: Candidate, outlook: Outlook | None = None) -> str | None:
    """Return None if the winner cannot run in a user's loop."""
    choice = winner.algorithm
    if winner.is_alone or resolve(composed([*task.raced, *choice.words])).servers:
        return None
    call = replace(choice, offload=choice.offload or composed(task.typed).offload).call
    more = "" if "gpus_per_node=1" in task.typed else ', worker="node"'
    more += ", elastic=True" if outlook and outlook.survives else ""
    return f"optimizer = distsgd.{call.removesuffix(')')}{more})"
