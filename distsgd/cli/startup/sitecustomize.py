"""Python runs this at its start, in the processes of `distsgd join`. Any Python may do so, so it needs no package.

It waits for the script to import torch or a framework, and then lets `distsgd.integrations.hooks` adapt that module.
"""

import atexit
import contextlib
import functools
import importlib.machinery
import importlib.util
import os
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

WATCHED = {
    "torch",
    "torch.optim",
    "torch.distributed.distributed_c10d",
    "torch.utils.data.dataloader",
    "torch.utils.data.dataset",
    "torch.utils.data.distributed",
    "transformers.modeling_utils",
    "transformers.trainer",
    "accelerate.accelerator",
    "lightning.pytorch.trainer.trainer",
    "pytorch_lightning.trainer.trainer",
    "deepspeed",
    "distsgd.participant.optimizer",
}
MUTED = {
    *("torch.jit", "safetensors", "tokenizers", "pyarrow", "pyarrow.parquet.core", "pyarrow.feather"),
    *("sqlite3.dbapi2", "h5py", "cv2"),
    *("http.client", "httpx", "httpx2"),
    *("huggingface_hub.hf_api", "wandb", "mlflow.tracking.client"),
}


class Finder:
    """It finds what the others would, and adds a call to the end of the import."""

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        if name not in WATCHED and name not in MUTED:
            return None
        later = sys.meta_path[sys.meta_path.index(self) + 1 :]  # an earlier finder may be the one that asks
        others = (each.find_spec(name, path, target) for each in later)
        spec: Any = next(filter(None, others), None)
        if spec is not None and isinstance(spec.loader, importlib.machinery.SourceFileLoader):
            vars(spec.loader)["exec_module"] = functools.partial(execute_and_adapt, spec.loader.exec_module)
        return spec


def execute_and_adapt(execute: Callable[[ModuleType], None], module: ModuleType) -> None:
    execute(module)
    if module.__name__ in MUTED:
        with contextlib.suppress(ImportError, SyntaxError, AttributeError):  # it lacks distsgd, or is another library
            importlib.import_module("distsgd.integrations.muting.libraries").ADAPTERS[module.__name__](module)
        return
    if importlib.util.find_spec("distsgd") is None:
        sys.exit(f"distsgd: {sys.executable} cannot import distsgd, and would train alone; install it there too")
    importlib.import_module("distsgd.integrations.hooks").adapt(module)


def end_with(show: Callable[..., None], kind: type[BaseException], error: BaseException, traceback: Any) -> None:
    if not is_explained(error):
        show(kind, error, traceback)


def is_explained(error: BaseException) -> bool:
    """Tell the launcher why this process fails."""
    with contextlib.suppress(ImportError, SyntaxError):  # this Python lacks distsgd
        return bool(importlib.import_module("distsgd.core.script_process").is_explained(error))
    return False


def watch_files() -> None:
    with contextlib.suppress(ImportError, SyntaxError):  # this Python lacks distsgd
        importlib.import_module("distsgd.integrations.muting.stages").MUTING.start()
        if importlib.import_module("distsgd.core.joined").joined().rank == 0:  # it decides whether a run continues
            sys.addaudithook(importlib.import_module("distsgd.core.own_code").SETTINGS_FILES)


def note_missing_module() -> None:
    """Python replaces this argument once it has found the module of -m, and raises no error if it has not."""
    if sys.argv[:1] == ["-m"]:
        is_explained(ModuleNotFoundError("Python cannot run the module after -m"))


def run_the_hidden_one() -> None:
    """This file takes the place of the sitecustomize.py that the system or the user may have."""
    rest = [each for each in sys.path if Path(each).resolve() != Path(__file__).resolve().parent]
    spec = importlib.machinery.PathFinder.find_spec("sitecustomize", rest)
    if spec is not None and spec.loader is not None:
        spec.loader.exec_module(importlib.util.module_from_spec(spec))


if __name__ == "sitecustomize":
    if os.environ.get("DISTSGD_JOINED"):
        sys.meta_path.insert(0, Finder())
        sys.excepthook = functools.partial(end_with, sys.excepthook)
        atexit.register(note_missing_module)
        watch_files()
    run_the_hidden_one()
