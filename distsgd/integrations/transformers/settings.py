"""The settings of a trainer that must be the same on all machines, and those that cannot work."""

import dataclasses
import re
import sys
from typing import Any

from transformers import TrainingArguments

from distsgd.core.joined import joined
from distsgd.errors import ConfigError, require_shareable
from distsgd.integrations.elastic.loader import DATA_PARALLEL
from distsgd.integrations.supported import SUPPORTED, is_older, unsupported
from distsgd.own_loop.ranks.watch import log

COMPARED = (
    *("per_device_train_batch_size", "gradient_accumulation_steps", "seed", "data_seed", "max_grad_norm"),
    *("lr_scheduler_type", "lr_scheduler_kwargs", "warmup_steps", "label_smoothing_factor", "neftune_noise_alpha"),
    *("eval_strategy", "eval_steps", "eval_delay", "save_strategy", "save_steps"),
    *("load_best_model_at_end", "metric_for_best_model", "greater_is_better"),
)
OF_THE_MACHINE = re.compile(r"dir|path|proc|cache|vllm|offload|worker|host|port$|^ray_|_token$|^fp8|^pad_to_multiple")


def check_arguments(trainer: Any, splits: bool = False) -> None:
    if splits:
        if is_older("transformers", SUPPORTED["transformers"].oldest):
            raise unsupported("transformers", "counts a step's tokens in another way than a split batch needs")
        _check_unsloth()
    key, problem = "auto_find_batch_size", "would change the batch size on one machine only"
    require_shareable(not trainer.args.auto_find_batch_size, key, True, problem, "set the batch size")


def _check_unsloth() -> None:
    """Its fused loss used to ignore any factor, so n machines got 1/n of the gradient. One machine needs none."""
    version = str(getattr(sys.modules.get("unsloth_zoo"), "__version__", ""))
    if not version or not is_older("unsloth_zoo", (2026, 5)):
        return
    problem = "ignores the weight of a machine's loss, so no machine can be added"
    error = ConfigError("unsloth_zoo", version, problem, "pip install 'unsloth_zoo>=2026.5.1' on all machines")
    launcher = joined()
    if launcher and launcher.rank > 0:
        raise error
    log.warning("distsgd: %s", error)


def compared(trainer: Any, has_own_data: bool, splits: bool = False) -> dict[str, object]:
    """Settings of subclasses count too, such as DPO's beta, unless their names point to the machine."""
    args = trainer.args
    plain = {each.name for each in dataclasses.fields(TrainingArguments)}
    added = [each.name for each in dataclasses.fields(args) if each.name not in plain]
    values = {name: getattr(args, name, None) for name in added if not OF_THE_MACHINE.search(name)}
    values = {name: each for name, each in values.items() if isinstance(each, bool | int | float | None)}
    values |= {name: getattr(args, name, None) for name in COMPARED}
    values["warmup_ratio"] = getattr(args, "warmup_ratio", None) or 0  # only version 4 has it
    if splits:
        del values["per_device_train_batch_size"], values["gradient_accumulation_steps"]
    elif has_own_data:
        del values["per_device_train_batch_size"], values["seed"], values["data_seed"]
    if args.n_gpu > 1 and (splits or not has_own_data):
        values[DATA_PARALLEL] = f"{args.n_gpu} GPUs in one process, and so {args.n_gpu} times the batch"
    values = {name: getattr(each, "value", each) for name, each in values.items()}
    return {"trainer": type(trainer).__name__, **values}
