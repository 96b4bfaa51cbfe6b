"""Normalise what people type into the words that Hydra accepts: flags, and key=value for each setting."""

import contextlib
import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import fields
from pathlib import Path

from distsgd.core.conf.yaml_files import IN_A_FOLDER, read_yaml
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.request import hydra_keys
from distsgd.runner.request.own_code import with_targets
from distsgd.runner.request.request import FLAGS_WITH_VALUE, Request, Setting
from distsgd.runner.settings.config import conf_dir
from distsgd.runner.settings.schema import Node, Schema

VALUES_OF_FLAGS = {
    **dict.fromkeys(("--cfg", "-c"), ("job", "hydra", "all")),
    **dict.fromkeys(("--info", "-i"), ("all", "config", "defaults", "defaults-tree", "plugins", "searchpath")),
}
"""The values that these flags accept. The first is the default."""
FLAGS = {
    *("--help", "-h", "--hydra-help", "--version", "--resolve", "--run", "-r", "--multirun", "-m"),
    *("--shell-completion", "-sc"),
}
TOP = {field.name: field.type for field in fields(Schema)} | {"experiment": str, "scale": str}
SETTING = re.compile(r"(--)?(\+{0,2}[A-Za-z_][\w./@-]*)(?:\s*[=:]\s*(.*))?", re.DOTALL)
FUNCTIONS = "choice|range|interval|glob|shuffle|sort|tag|int|float|str|bool|json_str|extend_list"
STRUCTURED = re.compile(rf"""[\[{{'"]|({FUNCTIONS})\(|.*(,|\$\{{|\\)|.*\s[\w.]+=""", re.DOTALL)
"""Matches values that must not be quoted: a list, quotes, choice(...), a sweep, an interpolation, another setting."""
PLAIN = re.compile(r"[\w\-/+.$%*@?|: \t]*", re.ASCII)
CURLY_QUOTES = re.compile("(^|=)(?:[“”„](.*)[“”]|[‘’‚](.*)[‘’])$", re.DOTALL)


def refusal(word: str, problem: str, remedy: str = "") -> ConfigError:
    """Return an error about one word of the command line."""
    key, equals, value = word.partition("=")
    return ConfigError(key, value if equals else ..., problem, remedy)


def refuse_sweeps(request: Request, command: str) -> None:
    """Refuse a sweep before anything is composed, because range(1000000) would fill the memory."""
    from hydra.core.override_parser.overrides_parser import OverridesParser
    from hydra.errors import HydraException

    for word in map(str, request):
        with contextlib.suppress(HydraException):  # composing explains a word that cannot be parsed
            if OverridesParser.create().parse_override(word).is_sweep_override():
                raise refusal(word, f"`experiments {command}` takes no sweep", "give one value")


def settings(arguments: Sequence[str]) -> list[str]:
    """Return the words of a command line, with each setting as key=value.

    >>> settings(["--algorithm", "sgp", "nodes", "=", "4", "--dry-run", "seed:0,", "1", "-m", "+experiment=demo"])
    ['algorithm=sgp', 'nodes=4', 'dry_run=true', 'seed=0,1', '-m', 'experiment=demo']
    """
    places = [*Request.of(arguments).option_folders(check=False), conf_dir()]
    rest = [_plain_punctuation(word) for word in reversed(arguments)]
    words: list[str] = []
    while rest:
        word = rest.pop()
        if known := VALUES_OF_FLAGS.get(word):
            words += [word, rest.pop() if rest and rest[-1] in known else known[0]]
        elif word in FLAGS_WITH_VALUE and rest:
            words += [word, rest.pop()]
        elif word in FLAGS or Setting.of(word).key in FLAGS_WITH_VALUE:
            words.append(word)
        elif not (found := SETTING.fullmatch(word)):
            require(word[:1] != "-", word, ..., "there is no such flag", "type settings as nodes=4; --help lists them")
            words.append(word)
        else:
            dashes, key, value = found.groups()
            key = key.replace("-", "_") if dashes else key
            words.append(_setting(key, _whole_value(key, value, rest, bool(dashes)), word, places))
    return with_targets(words)


def _plain_punctuation(word: str) -> str:
    """Undo a word processor's dashes and quotes, and remove quotes around a whole key=value."""
    word = re.sub("^[–—]", "--" if len(word) > 2 else "-", word)
    word = CURLY_QUOTES.sub(r"\1'\2\3'", word)
    whole = re.fullmatch(r"""(["'])([\w./+-]+=.*)\1""", word, re.DOTALL)
    return whole[2] if whole else word


def _whole_value(key: str, value: str | None, rest: list[str], dashes: bool) -> str | None:
    """Return the value of a key. If the shell split it at spaces, take the other pieces from `rest`."""
    if not value and rest and re.match("[=:]", rest[-1]):
        value = rest.pop()[1:]
    follows = not value and rest and not re.match(r"[+~]*[A-Za-z_][\w./@]*=|-+[A-Za-z]", rest[-1])
    if follows and (TOP.get(key) is not bool or rest[-1].lower() in ("true", "false")):
        value = rest.pop()
    while value and rest and _is_open(value):
        value += ("" if value.endswith(",") else " ") + rest.pop()
    return "true" if value is None and dashes else value


def _is_open(value: str) -> bool:
    """Return whether a value is incomplete: it ends with a comma or inside brackets."""
    return value.endswith(",") or sum(map(value.count, "[{(")) > sum(map(value.count, "]})"))


def _setting(key: str, value: str | None, typed: str, places: Sequence[Path]) -> str:
    """Return key=value in a form that Hydra reads as the user meant it. `places` are the option folders."""
    key = hydra_keys.as_ours(key)
    bare = key.lstrip("+")
    if (instead := hydra_keys.instead_of(bare)) and value not in hydra_keys.NEUTRAL:
        raise refusal(typed, "has no effect here", instead)
    if value is None:
        return typed
    if bare in TOP:
        key = bare
    elif key[:1] == "+" and "." in bare:  # ++ works whether or not the key exists
        key = f"++{bare}"
    if (conf_dir() / bare).is_dir():
        value = ",".join(_option_name(each, [place / bare for place in places]) for each in value.split(","))
    if value.startswith("~/"):
        value = str(Path(value).expanduser())
    if bare == "topology":
        value = _with_quoted_paths(value)
    if quoted := re.fullmatch(r"""(["'])([A-Za-z][\w/-]*)\1""", value):
        value = value if quoted[2].lower() in ("true", "false", "null", "nan", "inf") else quoted[2]
    if not PLAIN.fullmatch(value) and not STRUCTURED.match(value):
        value = _quoted(value)
    return f"{key}={value}"


def _quoted(value: str) -> str:
    return "'" + value.replace("'", r"\'") + "'"


def _with_quoted_paths(value: str) -> str:
    """Quote each path of a sweep that has marks of Hydra's grammar, as `ring,graph (2).txt` does."""
    parts = [value] if os.path.isfile(value) else value.split(",")  # noqa: PTH113 - Path fails on a long sweep
    if any(re.match(rf"""[\[{{'"]|({FUNCTIONS})\(|.*\$\{{""", part) for part in parts):
        return value
    return ",".join(_quoted(part) if re.search(r"[./]", part) and not PLAIN.fullmatch(part) else part for part in parts)


def _option_name(option: str, folders: Sequence[Path]) -> str:
    """Return an option's name as its file spells it: SGP and sgp.yaml become sgp."""
    name = re.sub(r"(?i)\.ya?ml$", "", option)
    stems = (path.stem for folder in folders for path in sorted(folder.glob(IN_A_FOLDER), key=lambda p: p.stem != name))
    return next((stem for stem in stems if stem.lower() == name.lower()), name)


def built_in_options(group: str = "*") -> Iterator[tuple[str, str, Node]]:
    """Yield the group, name and content of each built-in option, except presets."""
    for path in sorted(conf_dir().glob(f"{group}/*.yaml")):
        if path.parent.name != "experiment":
            yield path.parent.name, path.stem, read_yaml(path)[0] or {}
