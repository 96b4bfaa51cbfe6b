"""Check a refusal by its fields, so that rewording the message breaks no test."""

from contextlib import contextmanager

import pytest

from distsgd.errors import ConfigError, as_typed


@contextmanager
def refused(key, value=..., *, mentions=(), kind=ConfigError):
    """Expect an error about `key`, and about `value` if given. `mentions` are facts: names, numbers, settings."""
    with pytest.raises(kind) as caught:
        yield caught
    error = caught.value
    assert error.key == str(key), error
    assert value is ... or as_typed(error.value) == as_typed(value), error
    for fact in [mentions] if isinstance(mentions, str) else mentions:
        assert str(fact) in f"{error.problem} {error.remedy}", error
