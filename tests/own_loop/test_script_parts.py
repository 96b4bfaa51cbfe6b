"""What an adapter reads from a script: its variables, its moving averages, its schedules and its exit."""

import copy
import math
import os
import shutil
import subprocess
import sys
import weakref
from contextlib import ExitStack
from types import SimpleNamespace
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from rank_pool import run_processes
from safetensors.torch import load_file, save_file
from torch import nn
from torch.optim import lr_scheduler as schedules
from torch.optim.swa_utils import AveragedModel

from distsgd import DistributedOptimizer
from distsgd.core.elastic.local_group import LocalGroup
from distsgd.core.joined import Joined
from distsgd.core.variables import set_counter, variables
from distsgd.integrations.elastic.best_files import in_other_starts
from distsgd.integrations.schedule_lengths import check_ends, likely_length
from distsgd.integrations.script_loop.earlier_files import keeping
from distsgd.own_loop.elastic.side_state import SideState
from distsgd.participant.optimizer import participant_of
from distsgd.participant.plan import Plan
from distsgd.participant.randomness import Randomness


def test_only_a_counter_with_a_usual_name_and_the_expected_value_is_set():
    global_step, completed_steps, warmup_steps = 2, 3, 3
    assert set_counter(4, 9) is None
    assert set_counter(3, 9) == "completed_steps"
    assert (global_step, completed_steps, warmup_steps) == (2, 9, 3)


def test_the_step_of_a_trainer_object_is_set():
    self = SimpleNamespace(step=3)
    assert (set_counter(3, 9), self.step) == ("step", 9)


def test_a_lora_model_whose_state_dict_was_replaced_resumes(tmp_path):
    def build():
        model = nn.Linear(2, 1)
        model.peft_config = {}
        model.state_dict = lambda: {"renamed": model.weight.detach()}
        return model, DistributedOptimizer(torch.optim.SGD(model.parameters(), 0.1), model)

    saved, optimizer = build()
    optimizer.save(tmp_path)
    loaded, optimizer = build()
    assert optimizer.load(tmp_path)
    assert torch.equal(loaded.weight, saved.weight)


def test_reading_the_variables_keeps_no_tensor_alive():
    def script():
        large = torch.ones(3)
        reference = weakref.ref(variables()["large"])
        del large
        return reference()

    assert script() is None


def test_only_copies_that_change_belong_to_the_state():
    model = nn.Sequential(nn.Linear(2, 3), nn.Linear(3, 1))
    optimizer = DistributedOptimizer(torch.optim.SGD(model.parameters(), 0.1), model)
    shadow = SimpleNamespace(values=copy.deepcopy(model.state_dict()), updates=0)
    script = {"model": model, "same": model.state_dict(), "reference": copy.deepcopy(model), "data": [torch.ones(2)]}
    script |= {"swa": AveragedModel(model), "self": SimpleNamespace(ema=shadow), "loss": nn.BatchNorm1d(2)}
    side = SideState(participant_of(optimizer)._stepper)
    side.watch(lambda: script)
    assert side.state_dict() == {}

    model[0].bias.data.add_(1)
    script["swa"].update_parameters(model)
    script["loss"](torch.eye(2))
    shadow.values = {key: each + 1 for key, each in shadow.values.items()}
    shadow.updates = 5
    script |= {name: [each.detach().clone() for each in model.parameters()] for name in ("gradients", "late_ema")}
    script["emas"] = [copy.deepcopy(model), copy.deepcopy(model[0])]
    state = copy.deepcopy(side.state_dict())
    assert state.keys() == {"swa", "self.ema.values", "loss", "late_ema", "emas.0", "emas.1"}

    shadow.updates = 0
    shadow.values["0.bias"].zero_()
    side.load_state_dict(state)
    torch.testing.assert_close(side.state_dict(), state)


def test_machines_draw_their_own_numbers_after_any_seed_and_the_same_ones_outside_the_training():
    def drawn(rank):
        torch.manual_seed(3)
        randomness = Randomness(rank, torch.device("cpu"), LocalGroup())
        numbers = []
        for step in range(3):
            if step == 2:
                torch.manual_seed(4)
            randomness.separate(step)
            numbers.append(torch.rand(1 + rank)[0].item())
        randomness.unite(3, {})
        return numbers, torch.rand(()).item()

    own, common = zip(*map(drawn, range(3)), strict=True)
    assert (len({x for each in own for x in each}), len({*common})) == (9, 1)
    assert own[0][:2] == torch.rand(2, generator=torch.Generator().manual_seed(3)).tolist()


def warm_then_cosine(optimizer):
    parts = [schedules.LinearLR(optimizer, total_iters=5), schedules.CosineAnnealingLR(optimizer, 75)]
    return schedules.SequentialLR(optimizer, parts, [5])


@pytest.mark.parametrize(
    ("make", "length", "warning"),
    [
        (lambda each: schedules.LambdaLR(each, lambda k: 1 + math.cos(math.pi * k / 80)), 80, "WILL NOT REACH"),
        (lambda each: schedules.LambdaLR(each, lambda k: max(0.1, 1 - 0.9 * k / 80)), 80, "WILL NOT REACH"),
        (warm_then_cosine, 80, "WILL NOT REACH"),
        (lambda each: schedules.OneCycleLR(each, 0.1, 40), 40, None),
        (lambda each: schedules.LambdaLR(each, lambda k: min(1, k / 5)), None, None),
        (lambda each: schedules.StepLR(each, 30), None, "MAY NOT END"),
    ],
)
def test_a_schedule_that_may_not_end_with_the_training_is_named(make, length, warning, caplog):
    scheduler = make(torch.optim.SGD(nn.Linear(1, 1).parameters(), 0.1))
    assert likely_length(scheduler, epoch=16) == length
    check_ends([scheduler], total=40, epoch=16, remedy="")
    assert warning in caplog.text if warning else not caplog.text


@pytest.mark.parametrize(("save", "load"), [(lambda *given: torch.save(*given), torch.load), (save_file, load_file)])
def test_an_earlier_file_stays_and_a_new_one_is_written(save, load, tmp_path):
    save({"x": torch.zeros(1)}, tmp_path / "old")
    with keeping(lambda _: True):
        for name in ("old", "new", "draft"):
            save({"x": torch.ones(1)}, tmp_path / name)
        (tmp_path / "draft").replace(tmp_path / "old")
        (tmp_path / "distsgd_rank0.pt").touch()
        shutil.rmtree(tmp_path)
    assert [load(tmp_path / name)["x"].item() for name in ("old", "new")] == [0, 1]


def test_a_missing_checkpoint_is_named_even_if_it_is_written_under_another_name_first(tmp_path, caplog):
    with keeping(lambda _: True):
        torch.save({}, tmp_path / "draft")
        (tmp_path / "draft").replace(tmp_path / "best.pt")
    assert "best.pt with the CURRENT weights" in caplog.text


@pytest.mark.parametrize(
    ("layout", "is_found"),
    [
        ("lightning_logs/version_{}/checkpoints", True),
        ("runs [a]/20270103_12000{}/lightning_logs/version_0/checkpoints", True),
        ("outputs/2027-01-0{0}/12-00-0{0}/lightning_logs/version_0/checkpoints", True),
        ("user{}/project/lightning_logs/version_0/checkpoints", False),
    ],
)
def test_a_checkpoint_is_looked_for_under_other_dates_and_nearby_numbers(layout, is_found, tmp_path):
    earlier, wanted = (tmp_path / layout.format(start) / "best.ckpt" for start in (1, 2))
    earlier.parent.mkdir(parents=True)
    earlier.touch()
    assert (earlier in in_other_starts(wanted)) == is_found


@pytest.mark.parametrize(
    ("last_line", "how"),
    [
        ("pass", "SUCCESS"),
        ("sys.exit()", "SUCCESS"),
        ("sys.exit(3)", "FAILURE"),
        ("exit(1)", "FAILURE"),
        ("1 / 0", "FAILURE"),
        ("raise SystemExit(3)", "UNKNOWN"),
    ],
)
def test_only_a_certain_success_counts_as_one(last_line, how):
    code = f"import sys\nfrom distsgd.integrations.script_loop.exits import at_exit\nat_exit(print)\n{last_line}"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stdout == f"Exit.{how}\n"


def collectives_of_each_step(folder):
    model = nn.Linear(2, 2)
    launcher = Joined(f"{folder}/place", 0, 1, str(folder), 1, os.getpid())
    counts = []
    with mock.patch.dict(os.environ, launcher.variables):
        inner = torch.optim.SGD(model.parameters(), 0.1)
        optimizer = DistributedOptimizer(inner, model, "local_sgd", period=4, worker=dist.group.WORLD)
    participant = participant_of(optimizer)
    participant.begin(Plan(total=12))
    participant.begin_step()
    for _ in range(10):
        model(torch.ones(2)).sum().backward()
        participant.step()
        with ExitStack() as stack:
            names = "all_reduce", "all_gather", "all_gather_object", "broadcast", "broadcast_object_list", "barrier"
            spies = [stack.enter_context(mock.patch.object(dist, name, wraps=getattr(dist, name))) for name in names]
            participant.request_stop(False)
            participant.begin_step()
        counts.append(sum(each.call_count for each in spies))
    participant.finish()
    return counts


@pytest.mark.multiproc
def test_a_step_has_one_collective_for_flags(tmp_path):
    assert run_processes(collectives_of_each_step, 2, tmp_path, fresh=True) == [[1] * 10] * 2
