"""The lists of living optimizers may change while another thread goes through them."""

from distsgd.own_loop.registry import Registry


class Member:
    pass


def test_members_may_come_and_go_during_a_loop_and_are_not_kept_alive():
    registry, first, second, late = Registry(), Member(), Member(), Member()
    registry.add(first)
    registry.add(second)
    seen = set()
    for member in registry:
        registry.add(late)
        seen.add(member)
    assert seen == {first, second}
    registry.discard(first)
    del late
    assert [*registry] == [second]
