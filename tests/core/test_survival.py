"""Which methods can lose a worker, and how the others are refused."""

from contextlib import suppress
from dataclasses import dataclass
from itertools import product

import pytest
from harness import configure
from refusals import refused

from distsgd.algorithms.choco import Choco
from distsgd.core.conf.options import options_of
from distsgd.errors import ConfigError
from distsgd.own_loop.elastic.checks import check_fit
from distsgd.own_loop.method import make_method
from distsgd.runner.settings.identity import ledger

CONTINUE = "failures.collective=continue"
VIRTUAL = ("launcher=simulated", "problem=none", "cost=resnet50_v100_fp32", "nodes=2")
DIES = "failures.plan=[{worker: 1, dies_at_s: 3}]"
REFUSED = {  # a word of the reason -> the methods
    "asynchronous": "adpsgd async_lsgd gossip_pull gossip_push",
    "every message": "choco d2 decoupled_momentum gradient_tracking relaysgd",
    "both gossips and averages": "allreduce_then_noloco allreduce_then_sgp gossip_pga slowmo_osgp slowmo_sgp",
    "those of all workers": "fedavg fedprox scaffold",
    "leader": "lsgd",
    "sum over all workers": "easgd_sync",
}


def pairs():
    """Yield each method that needs no parameter server, with each compression that suits it at 4 workers."""
    for method, compression in product(options_of("algorithm"), options_of("compression")):
        with suppress(ConfigError):
            yield method, make_method(method, {}, None, compression, 4, 10), compression


def test_a_compression_is_never_the_reason_to_refuse():
    valid, problems = [*pairs()], {}
    for method, made, compression in valid:
        try:
            check_fit(made)
        except ConfigError as error:
            problems[method, compression] = error.problem
    refused_methods = {method for method, _ in problems}
    assert {*problems} == {(method, compression) for method, _, compression in valid if method in refused_methods}

    valid = [each for each in valid if f"algorithm/{each[0]}" in ledger()]  # a new method needs no entry in REFUSED
    problems = {pair: problem for pair, problem in problems.items() if f"algorithm/{pair[0]}" in ledger()}
    reasons = {method: reason for reason, methods in REFUSED.items() for method in methods.split()}
    assert {*problems} == {(method, compression) for method, _, compression in valid if method in reasons}
    assert all(reasons[method] in problem for (method, _), problem in problems.items())
    assert (len(valid), len(valid) - len(problems)) == (206, 156)


def test_each_interface_is_refused_in_its_own_words():
    with refused("failures.collective", "continue", mentions=("algorithm=choco", "every message")):
        configure(*VIRTUAL, "algorithm=choco", CONTINUE)
    with refused("elastic", "True", mentions=('method="choco"', "every message")):
        check_fit(make_method("choco", {}, None, None, 2, None))
    with refused("elastic", "True", mentions="method=Choco(...)"):
        check_fit(make_method(Choco(), {}, None, None, 2, None))


@pytest.mark.parametrize(
    ("method", "key", "value"),
    [("sasgd", "global_rate", 0.1), ("sasgd", "local_rate", 0.1), ("diloco", "dropped", 0.5)],
)
def test_a_setting_that_needs_all_workers_is_named(method, key, value):
    with refused("elastic", mentions=key):
        check_fit(make_method(method, {key: value}, None, None, 2, None))


@dataclass
class Hopeful(Choco):
    gossips, needs_every_message = True, False


def test_a_users_gossip_of_compressed_differences_needs_every_message():
    check_fit(make_method(Hopeful(), {}, "ring", "none", 2, None))
    with refused("elastic", mentions="every message"):
        check_fit(make_method(Hopeful(), {}, "ring", "top_k", 2, None))


def test_a_compressed_run_may_lose_workers_but_no_messages():
    typed = (*VIRTUAL, "algorithm=diloco", "compression=int8")
    configure(*typed, DIES, CONTINUE)
    with refused("failures.plan", mentions=("compression=int8", CONTINUE)):
        configure(*typed, DIES)
    with refused("cluster.inter.loss", mentions="compression=int8"):
        configure(*typed, "cluster.inter.loss=0.1", CONTINUE)
