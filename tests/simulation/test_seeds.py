"""Seeded faults break no rule, and a seed replays exactly."""

import ast
import os
import subprocess
import sys
from pathlib import Path

import pytest
import scenarios
from scenarios import Scenario, simulate

pytestmark = pytest.mark.usefixtures("one_thread")
LIBRARY = Path(__file__).parents[2] / "distsgd"
IN_THE_GATE, IN_ALL = 120, 240


def seeds():
    yield 0
    yield from (pytest.param(seed, marks=[pytest.mark.slow, pytest.mark.gate]) for seed in range(1, IN_THE_GATE))
    yield from (pytest.param(seed, marks=pytest.mark.slow) for seed in range(IN_THE_GATE, IN_ALL))


@pytest.mark.parametrize("seed", [*seeds()])
def test_no_rule_is_broken(seed):
    training = simulate(Scenario.of(seed))
    assert training.broken_rule() is None, "\n".join([str(training.scenario), *training.world.log])


@pytest.mark.slow
@pytest.mark.parametrize("seed", [3, 8])
def test_a_seed_replays_exactly_in_another_process(seed):
    log = "\n".join(simulate(Scenario.of(seed)).world.log)
    command, variables = [sys.executable, scenarios.__file__, str(seed), "--log"], {"PYTHONHASHSEED": str(seed)}
    replayed = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=True)
    assert "ends with the model" in log
    assert log in replayed.stdout


def test_the_code_for_failures_has_no_other_clock_or_threads():
    others = "core/faults core/meeting/store core/meeting/liveness own_loop/storage/uploads"
    others += " runner/launchers/gate runner/launchers/roll_call"
    for file in [
        *LIBRARY.glob("*/elastic/*.py"),
        *LIBRARY.glob("split_batch/led/*.py"),
        *(LIBRARY / f"{name}.py" for name in others.split()),
    ]:
        nodes = [*ast.walk(ast.parse(file.read_text()))]
        imports = [node for node in nodes if isinstance(node, ast.Import | ast.ImportFrom)]
        imported = {alias.name for node in imports for alias in node.names}
        imported |= {node.module for node in nodes if isinstance(node, ast.ImportFrom)}
        assert not imported & {"time", "threading", "uuid", "random", "in_background"}, file
