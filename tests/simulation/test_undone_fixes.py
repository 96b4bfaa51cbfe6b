"""The simulation finds a race again if its fix is taken back."""

import inspect
import textwrap
from unittest import mock

import pytest
from scenarios import Fault, Scenario, simulate
from virtual_network import PLACE

from distsgd.core.elastic import admitting, snapshot
from distsgd.core.elastic.exchange import Exchanges
from distsgd.core.elastic.heartbeats import Heartbeats
from distsgd.core.elastic.sums import Sums
from distsgd.core.elastic.transport import ElasticTransport

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("one_thread")]
LATE_NEWS = [  # worker 0 learns before worker 1 that worker 2 has left it out
    Fault("cut", 5, 5, rank=0, other=2),
    Fault("one-way cut", 7.8, 2, rank=2, other=1),
    Fault("cut", 7.8, 2, rank=1, other=PLACE),
    Fault("reset", 8, 0, rank=0, other=2),
]
FIXES = {  # the function, its text with and without the fix, a scenario, and the rule that it then breaks
    "a finished sum is sent to those who wait": (
        (Sums, "_answer", 'key[0] == "part" and', "False and"),
        Scenario(method="allreduce", faults=[Fault("kill", 5, 3, rank=0, messages=3)], steps=12, timeout_s=30),
        "a healthy worker has failed",
    ),
    "a worker that is left out does not answer with its own sum": (
        (Sums, "_answer", " and not self.membership.is_left_out", ""),
        Scenario(9, 3, "allreduce", LATE_NEWS, steps=8, delay_s=0.1),
        "members differ after a mean",
    ),
    "of two workers whose link has failed, only one leaves": (
        (Heartbeats, "_may_go_on_without", "p.name in alive and", "False and"),
        Scenario(1, 4, "allreduce", [Fault("outage", 4, 25, rank=0), Fault("reset", 6, 0, rank=1, other=2)], steps=14),
        "a healthy worker was left out",
    ),
    "the majority acts first": (
        (Heartbeats, "silent", "2 * quiet < len(names)", "False"),
        Scenario(0, 3, "allreduce", [Fault("cut off", 5, 20, rank=0)], steps=12),
        "a healthy worker was left out",
    ),
    "a broken compressed mean is repeated": (
        (ElasticTransport, "complete", "are_whole and still == present", "True"),
        Scenario(method="diloco", faults=[Fault("kill", 5, 3, rank=0, messages=5)], steps=8),
        "members differ after a mean",
    ),
    "members give way to a newer state": (
        (admitting, "_gives_way", "step <= (", "True or step <= ("),
        Scenario(0, 2, "local_sgd", [Fault("isolation", 5, 45, rank=0), Fault("stuck", 20, 25, rank=0)], 40, host=0),
        "an older state has won",
    ),
    "a newcomer gets the last sums": (
        (snapshot, "capture", "[tuple(each.joined()) for each in sums]", "[]"),
        Scenario.of(104),
        "a healthy worker has failed",
    ),
    "nobody waits for a skipped exchange": (
        (Exchanges, "find", ' and peer.status.get("exchanges", 0) < number', ""),
        Scenario(0, 4, "sgp", [Fault("kill", 5, 1, rank=1), Fault("stuck", 9, 8, rank=3)], steps=14, timeout_s=30),
        "a healthy worker has failed",
    ),
}


def undone(owner, name, now, before):
    function, made = getattr(owner, name), {}
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(now) == 1, f"{name} has changed"
    exec(source.replace(now, before), inspect.unwrap(function).__globals__, made)
    return mock.patch.object(owner, name, made[name])


@pytest.mark.parametrize(("fix", "scenario", "rule"), FIXES.values(), ids=FIXES)
def test_a_scenario_fails_only_without_its_fix(fix, scenario, rule):
    assert simulate(scenario).broken_rule() is None
    with undone(*fix):
        assert simulate(scenario).broken_rule().startswith(rule)
