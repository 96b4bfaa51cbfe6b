"""Check write permissions in a results folder that several users share."""

import os
from collections.abc import Iterable
from pathlib import Path


def refusal(paths: Iterable[Path]) -> str | None:
    """Explain why this user cannot write or create one of these paths. Return None if all are writable."""
    for path in paths:
        nearest = next(filter(Path.exists, (path, *path.parents)), None)
        if nearest is not None and not os.access(nearest, os.R_OK | os.W_OK) and (owner := _owner(nearest)):
            return (
                f"{nearest} belongs to {owner}, and you may not write to it; ask for access (chmod -R g+rwX, and "
                "umask 002 for new runs), or choose another results_dir"
            )
    return None


def _owner(path: Path) -> str | None:
    try:
        return path.owner()
    except KeyError:
        return f"user {path.stat().st_uid}"
    except FileNotFoundError:  # a lock that has just been released
        return None
