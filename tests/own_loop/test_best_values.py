"""A script's best score is found wherever scripts usually keep it. These have no `__main__` frame, as under spawn."""

import pytest
import torch

from distsgd.integrations.script_loop.best_values import BestValues
from distsgd.integrations.script_loop.kept_lists import KeptLists

SCRIPT = """
import collections, types
{at_top}
def train(earlier):
    {declaration}
    values = BestValues()
    if earlier:
        values.load_state_dict(earlier)
        {name} = 0.7
        values.reset()
        while_replaying = {name}
        values.restore()
        return while_replaying, {name}, values.notice()
    {name} = 0.5
    values.note()
    return values.state_dict()
"""
PLACES = {
    "best": ("", "best = 9.0"),
    "best_acc1": ("best_acc1 = 9.0", "global best_acc1"),
    "state.best_loss": ("", "state = types.SimpleNamespace(best_loss=9.0)"),
    "tracker.lowest": ("tracker = types.SimpleNamespace(lowest=9.0)", ""),
    "history['best']": ("", "history = {'best': 9.0, 3: 4, 'best.x': 1}"),
    "scores['best']": ("", "scores = collections.defaultdict(float, best=9.0)"),
    "best['loss']": ("", "best = {'loss': 9.0}"),
    "stopper.score": ("class EarlyStopper: pass\nstopper = EarlyStopper()\nstopper.score = 9.0", ""),
}


def script_with(name):
    at_top, declaration = PLACES[name]
    module = {"__name__": "training", "BestValues": BestValues}
    exec(SCRIPT.format(at_top=at_top, declaration=declaration, name=name), module)
    return module["train"]


@pytest.mark.parametrize("name", PLACES)
def test_the_best_score_is_reset_for_a_replay_and_then_restored(name):
    while_replaying, afterwards, notice = script_with(name)(script_with(name)(None))
    assert (while_replaying, afterwards) == (9.0, 0.5)
    path = name.replace("['", ".").removesuffix("']")
    assert f"restores only {path}." in notice


def test_a_schedule_a_vocabulary_and_a_class_are_left_alone():
    class Proxy:
        __slots__ = ()

        def __getattr__(self, name):
            raise RuntimeError("must not be asked")

    class Settings:
        best = 1

    schedule = torch.optim.lr_scheduler.ReduceLROnPlateau(torch.optim.SGD([torch.zeros(1)]))
    vocabulary = {f"word{number}": number for number in range(1000)} | {"best": 1}
    config, _proxy = Settings, Proxy()
    values = BestValues()
    schedule.best = vocabulary["best"] = config.best = 2
    values.note()
    assert "restores no variable" in values.notice()


def test_a_best_name_is_restored_unless_this_machine_lacks_its_file(tmp_path):
    (file := tmp_path / "best.pt").touch()
    best_path = best_file = None
    values = BestValues()
    best_path, best_file = str(file), "in another folder " * 20
    values.note()
    state = values.state_dict()
    best_path = best_file = None
    file.unlink()
    later = BestValues()
    later.load_state_dict(state)
    later.restore()
    assert (best_path, best_file) == (None, "in another folder " * 20)


@pytest.mark.parametrize("has_file", [True, False])
def test_a_list_of_kept_checkpoints_is_restored_in_place_if_this_machine_has_its_files(tmp_path, has_file):
    (file := tmp_path / "first.pt").touch()
    true = [(str(file), 0.5), ("in another folder", 0.4)]
    callers = checkpoint_files = []
    best_curve = []
    lists = KeptLists({"checkpoint_files": 0, "best_curve": 0})
    for _ in range(2):
        checkpoint_files[:] = true
        best_curve += [1.0] * 150
        lists.note()
    checkpoint_files[:] = [("replayed", 0.9)]
    if not has_file:
        file.unlink()
    assert lists.restore() == ["checkpoint_files"] * has_file
    assert (callers, len(best_curve)) == (true if has_file else [("replayed", 0.9)], 300)
