"""Handles environment variables that were meant for other programs and would crash torch or matplotlib."""

import logging
import os

from distsgd.runner.errors import ConfigError

DEBUGGING = ("TORCH_LOGS", "TORCH_TRACE", "TORCH_DTRACE", "TORCH_DISTRIBUTED_DEBUG", "TORCH_COMPILE", "TORCHDYNAMO_")

dropped: set[str] = set()  # the variables that `settle` has removed


def settle() -> None:
    """Remove a LOGLEVEL that torch does not know, and MPLBACKEND, which figures in files do not need."""
    known = {"LOGLEVEL": logging.getLevelNamesMapping(), "MPLBACKEND": ()}
    for name, values in known.items():
        if name in os.environ and os.environ[name] not in values:
            del os.environ[name]
            dropped.add(name)


def check_torch() -> None:
    """If a debugging variable of torch is set, import torch now and blame the variable for a failure."""
    if suspects := [name for name in os.environ if name.startswith(DEBUGGING)]:
        try:
            import torch.distributed  # noqa: F401
        except Exception as error:
            message = (str(error).strip().splitlines() or [type(error).__name__])[0]
            others = "".join(f" and {name}={os.environ[name]}" for name in suspects[1:])
            problem, remedy = f"torch does not load with this value{others} ({message})", f"unset {' '.join(suspects)}"
            raise ConfigError(suspects[0], os.environ[suspects[0]], problem, remedy) from error
