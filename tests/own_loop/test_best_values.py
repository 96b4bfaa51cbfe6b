"""A script's best score is found wherever scripts usually keep it. These have no `__main__` frame, as under spawn."""

import pytest
import torch

from distsgd.integrations.script_loop.best_values import BestValues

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
    assert "restores nothing" in values.notice()


def test_a_list_of_kept_checkpoints_is_restored_with_those_that_this_machine_has(tmp_path):
    here, elsewhere = (str(tmp_path / "here"), 0.5), (str(tmp_path / "elsewhere"), 0.4)
    (tmp_path / "here").touch()
    checkpoint_files, losses = [], []
    values = BestValues()
    checkpoint_files += [here, elsewhere]
    losses.append(1.0)
    values.note()
    checkpoint_files.append(("replayed", 0.9))
    values.reset()
    while_replaying = [*checkpoint_files]
    values.restore()
    assert (while_replaying, checkpoint_files, losses) == ([], [here], [1.0])
