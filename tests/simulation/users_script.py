"""The command that the simulated users give to `distsgd join`. Their train.py only holds its options."""

import json
import os
from functools import partial
from pathlib import Path
from typing import NamedTuple

import torch
from scenarios import METHODS
from virtual_machines import OUT

from distsgd import DistributedOptimizer

SOURCE = "train.py"
RESULT = "result.json"
STEPS = 14
STEP_S = 2.0
EVALUATION_S = 2.0  # after each training


class Script(NamedTuple):
    """The content of train.py."""

    method: str = "local_sgd"
    trainings: int = 1
    lr: float = 0.1
    start_s: float = 1.0  # for imports and downloads
    bug: int | str | None = None  # it crashes at this step, at its "import", or at its "end" after writing its result
    history: str | None = None  # it saves each training's losses "before" finish(), "after" it, or after it "outside"

    @classmethod
    def on(cls, machine):
        return cls(*json.loads((machine.folder / SOURCE).read_text()))

    def write_to(self, machine):
        _write(machine.folder / SOURCE, self, time_s=0)


def target_of(training):
    """Return the value that the weights approach. It tells the models of two trainings apart."""
    return (-1) ** training


def run(system, rules):
    script = Script.on(system.current.machine)
    rules.note_start(script)
    system.sleep(script.start_s)
    if script.bug == "import":
        raise ModuleNotFoundError("No module named 'troch'")
    result = {"losses": [], "models": []}
    for training in range(script.trainings):
        result["models"].append(_train(system, rules, script, training, result["losses"]))
        system.sleep(EVALUATION_S)
    _write(Path(RESULT), result, system.unix_time())
    rules.note_result(result)
    if script.bug == "end":
        raise MemoryError("the plot does not fit")


def _train(system, rules, script, training, losses):
    model = torch.nn.ParameterList([torch.zeros(8)])
    inner = torch.optim.SGD(model.parameters(), script.lr)
    optimizer = DistributedOptimizer(inner, model, script.method, **METHODS[script.method])
    first = len(losses)
    system.on_cleanup(partial(optimizer._participant._stepper.close, drain=False))
    for step in optimizer.steps(STEPS):
        system.sleep(STEP_S)
        if step == script.bug:
            system.current.is_forced = True
            raise MemoryError("the batch does not fit")
        model[0].grad = model[0].detach() - target_of(training) * system.running.random.uniform(0.9, 1.1)
        losses.append(model[0].grad.square().mean().item())
        optimizer.step()
        optimizer.zero_grad()
        rules.note_step(training, step + 1, optimizer.rank, inner.param_groups[0]["lr"])
    system.sleep(0.1)  # a signal may come before finish()
    if script.history == "before":
        _save_history(system, rules, Path(), training, losses[first:])
        system.sleep(EVALUATION_S)
    optimizer.finish()
    if script.history in ("after", "outside"):
        _save_history(system, rules, Path(OUT if script.history == "outside" else ""), training, losses[first:])
    rules.note_model(training, weight := model[0][0].item())
    return weight


def _save_history(system, rules, folder, training, losses):
    if not system.current.machine.is_full:
        _write(file := folder / f"history-{training}.json", losses, system.unix_time())
        rules.note_history(file, len(losses))


def _write(path, content, time_s):
    path.write_text(json.dumps(content))
    os.utime(path, (time_s, time_s))
