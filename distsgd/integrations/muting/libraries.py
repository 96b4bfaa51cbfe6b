"""Adapts a library that writes or uploads, right after the script has imported it."""

from collections.abc import Callable
from functools import partial
from types import ModuleType

from distsgd.integrations.muting import file_calls, uploads
from distsgd.integrations.muting.stages import MUTING

ADAPTERS: dict[str, Callable[[ModuleType], None]] = {
    **dict.fromkeys(file_calls.PATHS, file_calls.adapt),
    "h5py": file_calls.adapt_h5py,
    "http.client": partial(uploads.adapt_http_client, is_held=MUTING.holds_back),
    **dict.fromkeys(["httpx", "httpx2"], partial(uploads.adapt_httpx, is_held=MUTING.holds_back)),
    "huggingface_hub.hf_api": MUTING.trackers.adapt_hub,
    "wandb": MUTING.trackers.adapt_wandb,
    "mlflow.tracking.client": MUTING.trackers.adapt_mlflow,
}
