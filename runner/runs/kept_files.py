"""Keeps each version of the user's files once, in <results_dir>/code/<fingerprint>/. A run's summary names these."""

from collections.abc import Mapping
from pathlib import Path

from distsgd.core.conf import secrets
from distsgd.runner.runs.files import replacing, writing

FOLDER = "code"


def keep(results_dir: Path, fingerprint: str, files: Mapping[str, bytes]) -> None:
    """Store the contents under their relative paths, without the secrets that are written in them."""
    for name, content in files.items():
        if not (path := results_dir / FOLDER / fingerprint / name).exists():
            with writing(path):
                path.parent.mkdir(parents=True, exist_ok=True)
                with replacing(path) as temporary:
                    temporary.write_bytes(secrets.removed(content.decode("latin-1")).encode("latin-1"))
