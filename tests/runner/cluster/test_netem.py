"""Emulation sends the right delays and losses to netlink. A mock replaces it, because many kernels lack netem."""

from unittest.mock import Mock, call

from distsgd.runner.cluster.failures import Failures
from distsgd.runner.cluster.links import Link
from distsgd.runner.emulation.cabling import FIRST, SOURCE, TARGET, USUAL, End

INTERFACE = 7


def netem_calls(offset: int, usual: Link, links: dict[int, Link], changes_s: tuple[float, ...] = ()) -> list:
    """Shape one end of a cable with launcher.slower=2, and return its requests to netem."""
    netlink = Mock()
    end = End(netlink, INTERFACE, offset, links, slower=2.0)
    end.shape(usual)
    for time_s in changes_s:
        end.change(time_s)
    return [each for each in netlink.tc.call_args_list if each.args[1] == "netem"]


def test_only_the_sender_delays_and_drops_packets():
    link = Link(0.02, 1.5e8, loss=0.25)
    expected = call("add", "netem", INTERFACE, 0x30000, parent=USUAL, delay=40_000, loss=25, limit=4000)
    assert netem_calls(TARGET, link, {}) == [expected]
    assert netem_calls(SOURCE, link, {}) == []


def test_a_link_that_degrades_later_has_netem_from_the_start():
    usual = Link(1e-4, 1e8)
    plan = Failures([{"link": [0, 1], "from_s": 1, "until_s": 2, "loss": 0.5, "latency_factor": 10}])
    link = plan.link_changes(2)[0, 1](usual)
    assert netem_calls(TARGET, usual, {1: link}, (1, 2)) == [
        call(command, "netem", INTERFACE, 0x50000, parent=FIRST + 1, delay=delay_us, loss=percent, limit=1000)
        for command, delay_us, percent in [("add", 200, 0), ("change", 2000, 50), ("change", 200, 0)]
    ]
