"""A stopped training goes on with its loader as it has begun. Release f0c11475 could not split all loaders."""

from pathlib import Path

from distsgd.core.files import Row, read_json
from distsgd.core.joined import joined, splits
from distsgd.core.script_process import training_number


def may_split() -> bool:
    """Return whether the coming training has a split batch, and has not saved without one."""
    return splits() and "step" in (_saved() or ["step"])


def was_stream() -> bool:
    return _saved().get("data") == "a stream"


def _saved() -> Row:
    launcher = joined()
    return (launcher and read_json(Path(launcher.folder, f"training-{training_number(launcher)}.json"))) or {}
