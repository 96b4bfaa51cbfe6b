"""What `offload` means for a run's configuration. tests/devices trains with it."""

from harness import SMALL, configure
from refusals import refused

from distsgd.runner.settings.identity import identity


def real(typed):
    return configure(*SMALL, "launcher=local", "nodes=2", *typed.split())


def test_offload_makes_no_new_run():
    assert identity(real("algorithm=diloco offload=true")) == identity(real("algorithm=diloco"))


def test_a_method_that_computes_with_its_state_is_refused():
    with refused("offload", True):
        real("algorithm=dpsgd offload=true")
