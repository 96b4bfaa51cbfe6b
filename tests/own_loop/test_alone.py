"""The library works with torch, numpy, psutil and PyYAML alone, and leaves the user's process as it was."""

import subprocess
import sys

import pytest

ABSENT = "hydra omegaconf pandas matplotlib torchvision submitit scipy rich typer pyroute2 distsgd.runner"
WITHOUT = f"import sys; sys.modules.update(dict.fromkeys({ABSENT.split()}))\n"
MINE = """
from distsgd.algorithms.stepwise import LocalSteps

class Mine(LocalSteps):
    pass
"""
TRAIN = """
import copy, os, signal
from concurrent.futures import ThreadPoolExecutor
import torch, yaml

def process():
    handlers = [signal.getsignal(each) for each in signal.valid_signals()]
    loaders = yaml.SafeLoader, yaml.Loader, yaml.resolver.Resolver, getattr(yaml, "CSafeLoader", yaml.SafeLoader)
    resolvers = [{key: [*value] for key, value in each.yaml_implicit_resolvers.items()} for each in loaders]
    return [*sys.meta_path], [*sys.path], dict(os.environ), handlers, resolvers

def train(wrap):
    model = copy.deepcopy(first)
    optimizer = wrap(torch.optim.SGD(model.parameters(), lr=0.1), model)
    for step in optimizer.steps(9) if hasattr(optimizer, "steps") else range(9):
        optimizer.zero_grad()
        model(torch.ones(8)).square().sum().backward()
        optimizer.step()
    getattr(optimizer, "finish", int)()
    assert not torch.equal(model.weight, first.weight)
    return model.weight.detach()

def using(*method, **settings):
    return lambda optimizer, model: distsgd.DistributedOptimizer(optimizer, model, *method, **settings)

first = torch.nn.Linear(8, 8)
train(lambda optimizer, model: optimizer)  # torch changes the process in its own first step
before = process()
import distsgd

train(using("allreduce", compression="power_sgd"))
train(using("diloco", H=4, compression={"name": "top_k", "kept": 0.5}))
train(using("slowmo", topology="complete", base={"_target_": "algorithms.sgp.SGP"}))
assert "algorithms" not in sys.modules
train(using("local_sgd", base={"_target_": "mine.Mine"}))
for method, more in {"streaming_diloco": {"compression": "int4"}, "sgp": {"topology": "ring"}}.items():
    wraps = [using(method, elastic=method, rank=rank, workers=2, **more) for rank in range(2)]
    with ThreadPoolExecutor() as pool:
        assert torch.equal(*pool.map(train, wraps))
assert process() == before
"""


def python(code, folder):
    return subprocess.run([sys.executable, "-c", WITHOUT + code], cwd=folder, capture_output=True, text=True)


@pytest.mark.slow
def test_it_trains_without_the_runner_and_changes_nothing(tmp_path):
    (tmp_path / "mine.py").write_text(MINE)
    done = python(TRAIN, tmp_path)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("command", ["run-experiment", "experiments"])
def test_a_command_says_what_to_install(command, tmp_path):
    done = python(f"from distsgd import entry_points; entry_points.{command.replace('-', '_')}()", tmp_path)
    [line] = done.stderr.splitlines()
    assert done.returncode == 1
    assert line.startswith(command)
    assert all(fact in line for fact in ("hydra", "pandas", "pip install ."))


@pytest.mark.parametrize("name", ["run", "simulate", "runs", "Run"])
def test_a_function_says_what_to_install(name, tmp_path):
    errors = python(f"from distsgd import {name}", tmp_path).stderr
    assert errors.count("Traceback") == 1
    assert errors.splitlines()[-1].startswith(f"ImportError: distsgd.{name} needs")
    assert "pip install ." in errors
