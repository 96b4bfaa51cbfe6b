"""`experiments doctor --gpu`: whether methods compute on this machine's GPUs what they compute on its CPUs."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from distsgd.runner.commands.findings import Finding
from distsgd.runner.runs.folder import RunFolder

SMALL = (
    *("nodes=2", "steps=12", "model.hidden=[16]", "problem.dtype=float64", "evaluation.own=end", "launcher=local"),
)
SAME = 1e-6
PATIENCE_S = 300


def methods() -> list[str]:
    """All whose numbers do not follow from the time too."""
    from distsgd.runner.planning.methods import on_cluster

    every = on_cluster(["nodes=2", "cost.message_bytes=4", "cost.seconds_per_gradient=1"])
    return [name for name, config in every if not config.asynchronous and not _is_timed(config.algorithm)]


def _is_timed(settings: dict[str, Any]) -> bool:
    """Whether a method, or one of those that it is made of, merges what has arrived."""
    inner = [value for value in settings.values() if isinstance(value, dict)]
    return bool(settings.get("merge") == "arrived" and settings.get("overlap")) or any(map(_is_timed, inner))


def numbers(device: str = "cuda") -> Iterator[Finding]:
    """One line for each method, of runs in float64, which a GPU and a CPU round nearly alike."""
    import torch

    gpus = torch.cuda.device_count()
    if device == "cuda" and gpus == 0:
        yield Finding("failed", "methods on GPUs: torch sees none", "see the line on torch above")
        return
    backend = "nccl" if gpus > 1 else "gloo"  # which lets two processes share a GPU
    names = methods()
    with tempfile.TemporaryDirectory() as place:
        mine = _runs(names, Path(place, "gpu"), f"device={device}", f"backend={backend}")
        theirs = _runs(names, Path(place, "cpu"), "device=cpu")
        for method in names:
            yield _compared(method, mine[method], theirs[method], backend)


def _runs(names: Sequence[str], place: Path, *typed: str) -> dict[str, float | str]:
    """The loss that each method comes to, or why there is none."""
    code = "from distsgd.runner.main import main; main()"
    command = [
        sys.executable,
        "-c",
        code,
        "-m",
        f"algorithm={','.join(names)}",
        *SMALL,
        *typed,
        f"results_dir={place}",
    ]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, stdin=subprocess.DEVNULL)
        said = (done.stderr.strip().splitlines() or ["it was not begun"])[-1]
    except subprocess.TimeoutExpired:
        said = f"not within {PATIENCE_S} s"
    found: dict[str, float | str] = dict.fromkeys(names, said)
    for folder in (place / "runs").glob("*/*"):
        run = RunFolder(folder)
        summary = run.summary()
        found[folder.parent.name] = (
            str(run.state().get("reason") or said) if summary is None else summary["loss_mean_model"]
        )
    return found


def _compared(method: str, mine: float | str, theirs: float | str, backend: str) -> Finding:
    report = "report this line, with what `experiments doctor` says of torch"
    for where, loss in {"a GPU": mine, "a CPU": theirs}.items():
        if isinstance(loss, str):
            return Finding("failed", f"{method} on {where}, {backend}: has not finished: {loss}", report)
    if abs(float(mine) - float(theirs)) > SAME * abs(float(theirs)):
        return Finding("failed", f"{method}, {backend}: its loss is {mine} on a GPU, and {theirs} on a CPU", report)
    return Finding("ok", f"{method} computes the same on a GPU, {backend}")
