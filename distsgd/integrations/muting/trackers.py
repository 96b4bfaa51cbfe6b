"""Switches off W&B, MLflow and the uploads to Hugging Face's Hub while a script is muted."""

import os
import secrets
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

from distsgd.core.files import read_json, write_json
from distsgd.integrations.patching import surround_in_class

OF_WANDB = "log", "log_artifact", "log_model", "save", "alert"
OF_MLFLOW = "log_metric", "log_param", "log_batch", "log_artifact", "log_artifacts"
OF_HUB = "create_commit", "upload_file", "upload_folder", "upload_large_folder", "create_branch", "create_tag"
Call = Callable[..., Any]


class Trackers:
    """The trackers of one process. Those of a machine that `is_added` never begin, and a replay only pauses them."""

    def __init__(self, is_added: Callable[[], bool], is_muted: Callable[[], bool]) -> None:
        self.is_added = is_added
        self.is_muted = is_muted
        self.runs: Path | None = None  # the file with the ids of W&B's runs, for a training that is continued
        self._count = 0  # of such runs
        self._disabled: tuple[Any, Callable[[], Any]] | None = None  # W&B's run, and how to begin it

    def adapt_wandb(self, module: ModuleType) -> None:
        surround_in_class(module, "init", self._begin_wandb)
        surround_in_class(module, "login", lambda login, *given, **more: self.is_added() or login(*given, **more))
        self._pause(module.sdk.wandb_run.Run, OF_WANDB)

    def adapt_mlflow(self, module: ModuleType) -> None:
        self._pause(module.MlflowClient, OF_MLFLOW)

    def adapt_hub(self, module: ModuleType) -> None:
        """Its functions are the methods of one `HfApi`."""
        for name in ("create_repo", *OF_HUB):
            if hasattr(module.HfApi, name):
                surround_in_class(module.HfApi, name, partial(self._upload, module, name))
                vars(module)[name] = getattr(module.api, name)

    def begin(self) -> None:
        """Begin W&B's run on a machine that has taken over."""
        if self._disabled is not None:
            disabled, begin = self._disabled
            self._disabled = None
            disabled.finish()
            with suppress(Exception):  # it has said why, and the training matters more
                run = begin()
                vars(disabled).update({name: getattr(run, name) for name in (*OF_WANDB, "finish")})

    def _pause(self, kind: Any, names: tuple[str, ...]) -> None:
        for name in (name for name in names if hasattr(kind, name)):
            surround_in_class(
                kind, name, lambda call, *given, **more: None if self.is_muted() else call(*given, **more)
            )

    def _begin_wandb(self, begin: Call, *arguments: Any, **options: Any) -> Any:
        if self.is_added():
            run = begin(*arguments, **options | {"mode": "disabled"})
            self._disabled = run, partial(begin, *arguments, **options | {"id": None, "resume": None})
            return run
        is_named = any(map(options.get, ("id", "resume", "resume_from", "fork_from", "settings")))
        if self.runs and not (is_named or {"WANDB_RUN_ID", "WANDB_SWEEP_ID"} & {*os.environ} or arguments[3:]):
            options |= self._same_run(self.runs)
        return begin(*arguments, **options)

    def _same_run(self, file: Path) -> dict[str, str]:
        """Return the arguments with which each start of the script continues the run of its first."""
        self._count += 1
        key = f"{os.environ.get('LOCAL_RANK', 0)} {self._count}"
        if key in (known := read_json(file) or {}):
            return {"id": known[key], "resume": "allow"}
        known[key] = secrets.token_hex(4)
        with suppress(OSError):
            write_json(file, known)
        return {"id": known[key]}

    def _upload(self, hub: ModuleType, name: str, upload: Call, api: Any, /, *arguments: Any, **options: Any) -> Any:
        if not self.is_muted():
            return upload(api, *arguments, **options)
        repository = str(options.get("repo_id") or arguments[0])
        if name == "create_repo":
            with suppress(Exception):  # this machine may have no token
                repository = repository if "/" in repository else api.get_full_repo_name(repository)
            return hub.RepoUrl(f"{api.endpoint}/{repository}", endpoint=api.endpoint)
        commit = hub.CommitInfo(f"https://huggingface.co/{repository}/commit/none", "", "", "")
        future: Future[Any] = Future()
        future.set_result(commit)
        return future if options.get("run_as_future") else commit
