"""A setting that is newer than a checkpoint is no change, as long as it has its default."""

import pytest

from distsgd.own_loop.method import make_method
from distsgd.own_loop.storage.earlier_rule import comparable
from distsgd.own_loop.storage.new_settings import described_like


@pytest.mark.parametrize(("name", "key"), [("dpsgd", "in_turns"), ("diloco", "by_speed")])
def test_only_another_value_than_the_default_is_a_change(name, key):
    base = {"order": "adapt_then_combine"} if name == "dpsgd" else {}
    default, changed = (make_method(name, base | {key: value}, None, None, 4, None) for value in (False, True))
    stored = default.description.replace(f", {key}=False", "").replace(f"{key}=False", "")
    assert default.description != stored == described_like(stored, default)
    assert described_like(stored, changed) == changed.description
    assert described_like(changed.description, default) == default.description
    assert comparable({"method": stored}, default) == {}
    assert comparable({"method": stored}, changed) == {"method": stored}
