"""Refuses the setups that cannot work under a framework."""

from typing import Any

from distsgd.errors import require_shareable

SHARDING = {
    "DEEPSPEED": "DeepSpeed",
    "FSDP": "the framework's FSDP",
    "FSDP1": "FSDP1",
    "MEGATRON_LM": "Megatron-LM",
    "XLA": "XLA",
}
INSTEAD = (
    "remove it to use DDP. If the model needs several GPUs, use distsgd join or elastic= with FSDP2: "
    'fsdp=True and fsdp_config={"version": 2} in Trainer, fsdp_version: 2 in Accelerate, '
    "or ModelParallelStrategy in Lightning"
)


def check_backend(key: str, value: object, backend: str) -> None:
    """`backend` is the name of one of Accelerate's distributed types."""
    problem = f"{SHARDING.get(backend)} averages the gradients and takes the steps by itself, so no method can run"
    require_shareable(backend not in SHARDING, key, value, problem, INSTEAD)


def check_accelerator(accelerator: Any, is_elastic: bool) -> None:
    """FSDP2 may shard the model inside a machine, if that is a world of its own."""
    backend = name = accelerator.state.distributed_type.name  # Unsloth replaces the accelerator's own
    if is_elastic and backend == "FSDP":
        backend = "" if getattr(accelerator, "is_fsdp2", False) else "FSDP1"
    check_backend("distributed_type", name, backend)
