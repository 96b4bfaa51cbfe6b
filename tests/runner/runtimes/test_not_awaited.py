"""An algorithm that uses a handle as a vector gets the hint to await it."""

import pytest
import torch

from distsgd.core.real import exchange, messages
from distsgd.core.real.transport import MeanRequest
from distsgd.core.real.worker import GradientRequest
from distsgd.runner.launchers import process
from distsgd.runner.simulator.events import messages as virtual_messages
from distsgd.runner.simulator.events import reductions
from distsgd.runner.simulator.events import worker as simulator

TYPES = (
    *(GradientRequest, MeanRequest, exchange.Exchange, messages.Receipt),
    *(
        reductions.Gradient,
        reductions.ReducedGradient,
        reductions.Reduction,
        simulator.Exchange,
        virtual_messages.Receive,
    ),
)


@pytest.mark.parametrize("kind", TYPES, ids=lambda kind: f"{kind.__module__.rpartition('.')[2]}.{kind.__name__}")
def test_a_missing_await_gets_a_hint(kind: type) -> None:
    with pytest.raises(TypeError) as caught:
        torch.zeros(1) - type(kind.__name__, (), {})()
    assert "x = await worker.all_reduce" in process.describe_error(caught.value)


def test_other_errors_get_no_hint() -> None:
    assert (
        process.describe_error(TypeError("'int' object is not callable")) == "TypeError: 'int' object is not callable"
    )


def test_a_gradient_that_reaches_the_optimizer_without_await_gets_the_hint() -> None:
    with pytest.raises(TypeError) as caught:
        torch.zeros(1).grad = type(GradientRequest.__name__, (), {})()
    assert "await worker.gradient" in process.describe_error(caught.value)
