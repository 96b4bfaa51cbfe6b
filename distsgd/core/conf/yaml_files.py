"""Find and read the YAML files that users write."""

import re
from functools import lru_cache
from pathlib import Path
from typing import Any

import yaml

from distsgd.core.text import read_text
from distsgd.errors import ConfigError

WHOLE = re.compile(r"[-+]?(?:0|[1-9][0-9]*|[1-9][0-9]{0,2}(?:_[0-9]{3})+|0x[0-9a-fA-F]+)$")
DECIMAL = re.compile(
    r"[-+]?(?:(?:[0-9][0-9_]*)?\.[0-9]+|[0-9][0-9_]*\.)(?:[eE][-+]?[0-9]+)?$"
    r"|[-+]?[0-9][0-9_]*[eE][-+]?[0-9]+$|[-+]?\.(?:inf|Inf|INF)$|\.(?:nan|NaN|NAN)$"
)
IN_A_FOLDER = "*.[yY]*[mM][lL]"  # a glob for .yaml and .yml, also in capitals
PACKAGE = re.compile(r"(?:[ \t]*(?:(?:#|---|%).*)?\n)*?[ \t]*#[ \t]*@package[ \t]+(\S+)")
"""Matches `# @package NAME` before the first line of content."""
SafeLoader: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)  # libyaml, if installed, is 10 times as fast


class Loader(SafeLoader):  # type: ignore[misc]
    """Reads numbers as YAML 1.2 does, leaves dates as text, and refuses duplicate keys."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> Any:
        seen = set()
        for key in (key for key, _ in node.value if isinstance(key, yaml.ScalarNode)):
            if key.value in seen:
                raise yaml.MarkedYAMLError(problem=f"found duplicate key {key.value}", problem_mark=key.start_mark)
            seen.add(key.value)
        return super().construct_mapping(node, deep=deep)


Loader.yaml_implicit_resolvers = {
    first: [(tag, pattern) for tag, pattern in resolvers if tag.rpartition(":")[2] not in ("int", "float", "timestamp")]
    for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}
for kind, pattern in (("int", WHOLE), ("float", DECIMAL)):
    Loader.add_implicit_resolver(f"tag:yaml.org,2002:{kind}", pattern, list("-+0123456789."))


def find_yaml(folder: Path, name: str) -> Path:
    """Return folder/name.yaml. If it does not exist, prefer a file that differs only in case or ends in .yml."""
    path = folder / (re.sub(r"(?i)\.ya?ml$", "", name) + ".yaml")
    spellings = (path.name.lower(), f"{path.stem.lower()}.yml")
    others = () if path.is_file() else sorted(path.parent.glob(IN_A_FOLDER))
    return next((other for other in others if other.name.lower() in spellings), path)


def read_yaml(path: Path) -> tuple[Any, str | None]:
    """Return a file's content and its `# @package` header. The content is cached, so do not change it."""
    stat = path.stat()
    return _read(path, stat.st_mtime_ns, stat.st_size)


@lru_cache(maxsize=512)
def _read(path: Path, *_: int) -> tuple[Any, str | None]:
    text = read_text(path).replace("\u00a0", " ")  # text copied from a web page has no-break spaces
    lines = text.strip().split("\n")
    if lines[0].startswith("```") and lines[-1].startswith("```"):
        text = "\n".join(["", *lines[1:-1], ""])
    try:
        return yaml.load(text, Loader), header[1] if (header := PACKAGE.match(text)) else None
    except yaml.MarkedYAMLError as error:
        line = mark.line if (mark := error.problem_mark or error.context_mark) else 0
        if re.match(r" *\t", (*text.split("\n"), "")[line]):
            raise ConfigError(f"{path}:{line + 1}", ..., "is indented with a tab", "use spaces") from error
        problem = f"cannot be read as YAML ({error.problem or error.context})"
        raise ConfigError(f"{path}:{line + 1}", ..., problem) from error
    except yaml.YAMLError as error:
        raise ConfigError(path, ..., f"cannot be read as YAML ({error})") from error
