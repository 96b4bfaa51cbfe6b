"""The simulation finds a race again if its fix is taken back."""

import inspect
import textwrap
from unittest import mock

import pytest
from scenarios import Fault, Scenario, simulate

from distsgd.core.elastic import joining, snapshot
from distsgd.core.elastic.exchange import Exchanges
from distsgd.core.elastic.sums import Sums
from distsgd.core.elastic.transport import ElasticTransport

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("one_thread")]
FIXES = {  # the function, its text with and without the fix, a scenario, and the rule that it then breaks
    "a finished sum is sent to those who wait": (
        (Sums, "_answer", 'key[0] == "part" and', "False and"),
        Scenario(method="allreduce", faults=[Fault("kill", 5, 3, rank=0, messages=3)], steps=12, timeout_s=30),
        "a healthy worker has failed",
    ),
    "a broken compressed mean is repeated": (
        (ElasticTransport, "complete", "are_whole and still == present", "True"),
        Scenario(method="diloco", faults=[Fault("kill", 5, 3, rank=0, messages=5)], steps=8),
        "members differ after a mean",
    ),
    "members give way to a newer state": (
        (joining, "_gives_way", "step <= (", "True or step <= ("),
        Scenario(0, 2, "local_sgd", [Fault("isolation", 5, 45, rank=0), Fault("stuck", 20, 25, rank=0)], 40, host=0),
        "an older state has won",
    ),
    "a newcomer gets the last sums": (
        (snapshot, "capture", "[*map(tuple, sums)]", "[]"),
        Scenario.of(104),
        "a healthy worker has failed",
    ),
    "nobody waits for a skipped exchange": (
        (Exchanges, "find", ' and peer.status.get("exchanges", 0) < number', ""),
        Scenario.of(41),
        "a healthy worker has failed",
    ),
}


def undone(owner, name, now, before):
    function, made = getattr(owner, name), {}
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(now) == 1, f"{name} has changed"
    exec(source.replace(now, before), function.__globals__, made)
    return mock.patch.object(owner, name, made[name])


@pytest.mark.parametrize(("fix", "scenario", "rule"), FIXES.values(), ids=FIXES)
def test_a_scenario_fails_only_without_its_fix(fix, scenario, rule):
    assert simulate(scenario).broken_rule() is None
    with undone(*fix):
        assert simulate(scenario).broken_rule().startswith(rule)
