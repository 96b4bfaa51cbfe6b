"""Compares a method with a description that was stored before some of its settings existed."""

import dataclasses
import re
from typing import Any

from distsgd.own_loop.method import Method, without_addresses


def described_like(stored: str, method: Method) -> str:
    """Return the method's description without the settings that `stored` lacks and that have their defaults."""
    description = method.description
    for part in (method.algorithm, method.compression):
        description = description.replace(without_addresses(repr(part)), without_addresses(_text_of(part, stored)))
    return description


def _text_of(part: Any, stored: str) -> str:
    text = repr(part)
    known = _keys_of(type(part).__qualname__, stored)
    if not dataclasses.is_dataclass(part) or known is None:
        return text
    for field in (field for field in dataclasses.fields(part) if field.repr):
        value = getattr(part, field.name)
        setting = f"{field.name}={value!r}"
        default = field.default if field.default_factory is dataclasses.MISSING else field.default_factory()
        if field.name in known or repr(value) != repr(default):
            text = text.replace(setting, f"{field.name}={_text_of(value, stored)}")
        else:
            text = re.sub(rf", {re.escape(setting)}(?=[,)])|(?<=\(){re.escape(setting)}(, |(?=\)))", "", text)
    return text


def _keys_of(kind: str, description: str) -> set[str] | None:
    """Return the settings that a description gives a class, or None if it does not name the class.

    >>> sorted(_keys_of("SlowMo", "SlowMo(base=SGP(overlap=0), period=4), topology=ring"))
    ['base', 'period']
    """
    if not (found := re.search(rf"\b{re.escape(kind)}\((.*)", description, re.DOTALL)):
        return None
    rest = found[1]
    while (shorter := re.sub(r"\([^()]*\)", "", rest)) != rest:
        rest = shorter
    return {*re.findall(r"(\w+)=", rest.partition(")")[0])}
