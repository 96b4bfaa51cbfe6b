"""Tells secrets from settings. A configuration holds only the reference ${oc.env:NAME}, which `build` replaces."""

import os
import re
from typing import Any

from distsgd.errors import require

NAME = re.compile(
    r"(^|[_.])(secret|token|password|passwd|passphrase|psk|jwt|auth|credentials?"
    r"|(api|access|auth|job|private|secret|(en|de)cryption|signing|license)_?key)$",
    re.IGNORECASE,
)
"""The name of a variable or a setting that holds a secret."""
_SUGGESTS = re.compile(
    r"(^|[_.])(secrets?|token|password|pwd|pass|pat|psk|key|auth|credentials?|connection)($|_)", re.IGNORECASE
)
"""Such a name holds a secret only if its value looks random."""
OF_NETWORK = ("NCCL_", "TORCH_NCCL_", "RCCL_", "GLOO_", "TORCH_GLOO_", "UCX_", "FI_", "OFI_NCCL_")
"""The variables of the network's libraries begin like this. Runs record them, so a hint of a key is enough there."""
_HINT = re.compile("KEY|PSK|SECRET|PASS|PWD|TOKEN|AUTH|CRED")
OF_TEXT = re.compile(r"(^|[_.])([bc]os|eos|eot|end|start|stop|pad|unk|mask|sep|cls|special)_token$", re.IGNORECASE)
REFERENCE = re.compile(r"\$\{oc\.env:\s*(\w+)\s*(?:,[^{}]*)?\}")
SHORTEST = 12  # a shorter value may be part of a setting by chance
_SELF_EVIDENT = re.compile(
    r"(?<=://)[^/@\s:'\"]*:[^/@\s'\"${]+(?=@)"  # a URL's user and password
    r"|(?:(?<=[?&]token=)|(?<=[?&]access_token=)|(?<=[?&]sig=)|(?<=Signature=))[\w%.+/=-]{12,}"
    r"|(?<=Bearer )(?=\S*\d)[\w.+/=-]{16,}"
    r"|\b(?:hf|ghp|gho|github_pat|wandb_v1)_(?=\w*[A-Z])[A-Za-z0-9]{20,}\w*"
)
_ASSIGNED = re.compile(r"""\b(\w{1,80})["'\]]*\s*(?::\s*str\s*)?[=:]\s*["']([^\s"'{$]+)["']""")
_LINE = re.compile(r"""(?m)^[ \t]*(?:export )?([\w.]{1,80})[ \t]*[=:][ \t]*["']?([^\s"']+)""")


def is_name(name: str) -> bool:
    """Return whether a variable or a dotted key is named like a secret. A tokenizer's `eos_token` is not."""
    return bool(NAME.search(name)) and not OF_TEXT.search(name)


def is_kept_out(variable: str, key: str = "") -> bool:
    """Return whether a variable holds a secret, so that the setting `key` may have only a reference to it."""
    return is_secret(variable, os.environ.get(variable, ""), key)


def is_secret(variable: str, value: str, key: str = "") -> bool:
    """Return whether this value of a variable is a secret. `key` is a setting that refers to the variable."""
    is_random = (_SUGGESTS.search(variable) or _SUGGESTS.search(key)) and (_looks_random(value) or is_key(value))
    is_of_network = variable.startswith(OF_NETWORK) and (is_key(value) or (_HINT.search(variable) and len(value) >= 8))
    is_named = (is_name(variable) or is_name(key) or is_of_network) and not _is_harmless(value)
    return bool(is_random or is_named or _SELF_EVIDENT.search(value))


def is_key(value: str) -> bool:
    """Return whether a value looks like random bytes in hex or base64, and not like a path."""
    is_encoded = re.fullmatch(r"[\w+-][\w+/-]*=*|/[\w+/]*=+", value.strip())
    runs = re.findall(r"[A-Za-z0-9+/]{16,}" if value.strip().endswith("=") else r"[A-Za-z0-9]{16,}", value)
    return bool(is_encoded) and any(map(_looks_random, (run.lstrip("/") for run in runs)))


def _looks_random(value: str) -> bool:
    return bool(re.fullmatch(r"(?=.*\d)(?=.*[A-Za-z])[^/~.]\S{15,}", value.strip()))


def _is_harmless(value: str) -> bool:
    """Return whether a value is a small number, a switch, or a path, which only says where a secret is."""
    return bool(re.fullmatch(r"\d{0,6}|0x0*[\da-f]{1,4}|true|false", value.lower())) or os.path.exists(value)  # noqa: PTH110  never raises


def is_exposed(key: str, value: object) -> bool:
    """Return whether a setting holds a secret itself."""
    if isinstance(value, list):
        return any(is_exposed(key, each) for each in value)
    if isinstance(value, dict):
        return any(is_exposed(f"{key}.{name}", each) for name, each in value.items())
    if not isinstance(value, str) or not (text := REFERENCE.sub("", value)):
        return False
    is_long = len(text) >= SHORTEST or "passw" in key.rpartition(".")[2].lower()
    is_named = text == value and is_long and is_name(key) and not _is_harmless(text)
    return is_named or removed(text) != text


def references(key: str, value: object) -> list[str]:
    """Return the variables with secrets that a setting refers to."""
    return [name for name in REFERENCE.findall(str(value)) if is_kept_out(name, key)]


def removed(text: str) -> str:
    """Return a message or a program without the secrets that can be recognised in it."""
    for name, value in os.environ.items():
        if len(value := value.strip()) >= SHORTEST and value in text and is_kept_out(name):
            text = text.replace(value, f"${{oc.env:{name}}}")
    text = _SELF_EVIDENT.sub("REMOVED", text)
    return _ASSIGNED.sub(lambda found: found[0].replace(found[2], "REMOVED") if _assigns(found) else found[0], text)


def _assigns(found: re.Match[str]) -> bool:
    name, value = found.groups()
    is_random = _SUGGESTS.search(name) and _looks_random(value) and "<" not in value  # unlike a tokenizer's marks
    return bool(is_random or (is_name(name) and "passw" in name.lower() and value != name))


def are_listed_in(text: str) -> bool:
    """Return whether a file of settings, such as .env, has a secret."""
    return any(map(_assigns, _LINE.finditer(text)))


def filled_in(key: str, value: Any) -> Any:
    """Return a setting's value with the secrets in place of their references."""
    if not isinstance(value, str | list | dict) or "${" not in str(value):
        return value
    if isinstance(value, dict):
        return {name: filled_in(f"{key}.{name}", each) for name, each in value.items()}
    if isinstance(value, list):
        return [filled_in(key, each) for each in value]

    def secret(reference: re.Match[str]) -> str:
        name = reference[1]
        is_missing = name not in os.environ and any(is_name(each) or _SUGGESTS.search(each) for each in (key, name))
        require(not is_missing, key, value, f"needs the environment variable {name}", "export it in your shell")
        return os.environ[name] if is_kept_out(name, key) else reference[0]

    return REFERENCE.sub(secret, value)
