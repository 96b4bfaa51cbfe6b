"""A search or a race resolves its runs round by round. This keeps all rounds on one version of the user's files."""

from typing import Any

from distsgd.runner.errors import ConfigError
from distsgd.runner.settings.identity import PROVENANCE, content, flat, method_name
from distsgd.runner.settings.schema import Config


def require_same(before: Config, now: Config) -> None:
    """Refuse to go on if one command line has given two different runs. Resolve `now` after the runs of a round."""
    old, new = _values(before), _values(now)
    if not (keys := [key for key in old | new if old.get(key) != new.get(key)]):
        return
    files = [key.removesuffix("_fingerprint") for key in keys if key in PROVENANCE]
    what = f"its {' and its '.join(files)}" if files else f"an option file ({', '.join(keys)})"
    raise version_error(method_name(before), what)


def version_error(method: str, what: str) -> ConfigError:
    problem = f"{what} changed while this command ran, and runs of two versions cannot be compared"
    remedy = "repeat the command to start again with the new version, or undo the edit first to continue"
    return ConfigError(method, ..., problem, remedy)


def _values(config: Config) -> dict[str, Any]:
    return dict(flat(content(config)))
