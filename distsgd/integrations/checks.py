"""Refuses the setups that cannot work under a framework."""

from collections.abc import Mapping
from typing import Any

from distsgd.errors import require

SHARDING = {"DEEPSPEED": "DeepSpeed", "FSDP": "the framework's FSDP", "MEGATRON_LM": "Megatron-LM", "XLA": "XLA"}


def check_settings(settings: Mapping[str, Any]) -> None:
    problem = "needs a loop over optimizer.steps(), and a framework's process group cannot lose a worker"
    require(not settings.get("elastic"), "elastic", settings.get("elastic"), problem, "write your own loop")


def check_backend(key: str, value: object, backend: str) -> None:
    """`backend` is the name of one of Accelerate's distributed types."""
    problem = f"{SHARDING.get(backend)} averages the gradients of all processes in every step, so no method can run"
    remedy = "use plain DDP, or shard inside each worker in your own loop, with fully_shard and worker="
    require(backend not in SHARDING, key, value, problem, remedy)
