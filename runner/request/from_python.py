"""Make a request from Python settings. It is that of the command line, so that both give the same runs."""

import os
import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import Enum
from pathlib import Path
from typing import Any

from omegaconf import OmegaConf
from omegaconf.errors import GrammarParseError

from distsgd.errors import ConfigError, as_typed, require
from distsgd.runner.request import own_code, typed
from distsgd.runner.request.parsing import with_full_keys
from distsgd.runner.request.request import Request, Setting
from distsgd.runner.settings.config import conf_dir, has, select

KEY = re.compile(r"\+{0,2}[A-Za-z_][\w./@-]*")
NAME = re.compile(r"(?!(true|false|null|-?inf|nan|[\d_.e-]+)$)[\w./:-]+", re.ASCII | re.IGNORECASE)
"""Matches text that needs no quotes: Hydra cannot read it as anything else."""


def request_of(words: Sequence[str], folders: Sequence[Path] = ()) -> Request:
    """Return the request for the result of `words_of`."""
    flags = Request(folders=tuple(folders)).words
    # `settings` joins words that a shell has split. These are complete, so it gets one at a time.
    repaired = own_code.with_targets([typed.settings([word, *flags])[0] for word in words])
    request = with_full_keys(Request.of([*repaired, *flags]))
    for key, count in Counter(each.key for each in request).items():
        require(count == 1, key, ..., "is set more than once", "keep one of the values")
    return request


def words_of(settings: Iterable[tuple[str, Any]], is_sweep: bool = False) -> list[str]:
    """Return key=value for each setting. In a sweep, a list holds the values to try.

    >>> words_of([("algorithm", "sgp"), ("model", {"hidden": (16, 8)}), ("results_dir", "a, b")])
    ['algorithm=sgp', 'model.hidden=[16,8]', "results_dir='a, b'"]
    """
    return [word for key, value in settings for word in _words(key, value, is_sweep)]


def plain(value: Any) -> Any:
    """Convert a path, an enum, a tuple, a range, or a number or array of numpy, pandas or torch to a built-in type."""
    if isinstance(value, Enum):
        return plain(value.value)
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    if str(getattr(value, "dtype", "")) in ("float16", "float32") and value.ndim == 0:
        return float(str(value))  # numpy's float32(0.1) means 0.1, and not 0.10000000149
    if isinstance(value, Mapping):
        return {plain(key): plain(each) for key, each in value.items()}
    if hasattr(value, "tolist") and not callable(value):
        return [*map(plain, value)] if getattr(value, "ndim", 1) else value.tolist()
    if isinstance(value, Sequence) and not isinstance(value, str | bytes):
        return [*map(plain, value)]
    return value


def _words(key: str, value: Any, is_sweep: bool = False) -> Iterator[str]:
    is_key = isinstance(key, str) and KEY.fullmatch(key)
    require(is_key, repr(key), ..., "is not the name of a setting", "names look like nodes or optimizer.lr")
    value = plain(value)
    if isinstance(value, dict) and ("_target_" in value or _is_section(key)):
        yield from words_of(((f"{key}.{name}", each) for name, each in value.items()), is_sweep)
    elif isinstance(value, list) and is_sweep:
        require(value, key, value, "has no values, so there is nothing to run", "list at least one")
        yield f"{key}={','.join(_swept_value(key, each) for each in value)}"
    elif isinstance(value, list) and key in typed.TOP:
        raise ConfigError(key, value, "takes one value, because one call is one run", "use distsgd.sweep for several")
    elif callable(value) and re.fullmatch(own_code.GROUPS, key):
        yield f"{key}._target_={import_path(key, value)}"
    elif value is None and (conf_dir() / key / "none.yaml").exists():
        yield f"{key}=none"
    elif value is not None or key != "experiment":
        yield f"{key}={_literal(key, value)}"


def _swept_value(key: str, value: Any) -> str:
    if callable(value) and re.fullmatch(own_code.GROUPS, key):
        return ":".join(import_path(key, value).rsplit(".", 1))
    settings = [*map(Setting.of, _words(key, value))]
    remedy = f'put the lists inside, as in {key}={{"name": [1, 2]}}'
    require([each.key for each in settings] == [key], key, value, "cannot be one value of a sweep", remedy)
    return settings[0].value


def _is_section(key: str) -> bool:
    """Return whether most options have settings below a key, like `cluster.inter`. Other dicts are single values."""
    group, _, inner = key.partition(".")
    if not inner:
        return group in typed.TOP
    defaults = [select(option, inner) for _, _, option in typed.built_in_options(group) if has(option, inner)]
    return sum(isinstance(default, dict) for default in defaults) > len(defaults) / 2


def _literal(key: str, value: Any) -> str:
    if value is None or isinstance(value, int | float):
        return as_typed(value)
    if isinstance(value, str):
        return _text(key, str(Path(value).expanduser()) if value.startswith("~/") else value)
    if isinstance(value, list):
        return as_typed([_literal(key, each) for each in value])
    if isinstance(value, dict):
        return as_typed({_dict_key(key, name): _literal(f"{key}.{name}", each) for name, each in value.items()})
    if key.endswith("._target_"):
        return import_path(key, value)
    remedy = 'use numbers, text, paths, lists and dicts; write the object Name(a=1) as {"_target_": Name, "a": 1}'
    raise ConfigError(key, ..., f"a value of type {type(value).__name__} cannot be saved in config.yaml", remedy)


def _text(key: str, text: str) -> str:
    """Escape `${` for OmegaConf, then quotes for Hydra. Both want the backslashes in front of these doubled."""
    if NAME.fullmatch(text):
        return text
    try:
        OmegaConf.create([text])
    except GrammarParseError:
        raise ConfigError(key, text, "config.yaml cannot hold this use of ${", "write it like ${NAME}") from None
    text = re.sub(r"(\\*)\$\{", r"\1\1\\${", text)
    text = re.sub(r"(\\*)'", r"\1\1\\'", text)
    return "'" + re.sub(r"(\\+)\Z", r"\1\1", text) + "'"


def _dict_key(key: str, name: object) -> str:
    """Hydra has no quotes for the keys of a dict."""
    is_plain = re.fullmatch(r"[\w./-]+( [\w./-]+)*", str(name), re.ASCII)
    require(is_plain, key, ..., f"cannot have the key {name!r}", "use letters, digits and . / _ -")
    return as_typed(name)


def import_path(key: str, code: Any) -> str:
    """Return the name by which other processes can import a class or a function."""
    module, name = str(getattr(code, "__module__", "")), getattr(code, "__qualname__", "")
    remedy = 'pass the class or function itself, or {"_target_": Name, "a": 1} for Name(a=1)'
    require(name, key, ..., f"is an object of type {type(code).__name__}, but each worker builds its own", remedy)
    if module in ("__main__", "__mp_main__") or "<" in name:
        place = "is a lambda or is local to a function" if "<" in name else "is defined in your script or notebook"
        remedy = "define it at the top level of a file such as mine.py (in a notebook: %%writefile mine.py)"
        raise ConfigError(key, name, f"{place}, so the workers cannot import it", f"{remedy}, and import it from there")
    package = module.rpartition(".")[0]
    if module.startswith(("torch.", "torchvision.")) and getattr(sys.modules[package], name, None) is code:
        module = package  # people type torch.optim.AdamW, and torch.optim.adamw.AdamW would be another run
    return f"{module}.{name}"
