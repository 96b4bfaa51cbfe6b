"""Under Accelerate, a schedule ends where the shorter epochs of two machines do, or a message says that it may not."""

import pytest
import torch
from rank_pool import run_processes

pytestmark = [pytest.mark.slow, pytest.mark.multiproc]
HABITS = {  # the whole loader's batches, the batches per step, the schedule's length, and the script's variables
    "epochs": (16, 1, 48, {}),
    "a tiny dataset": (3, 1, 9, {}),
    "accumulation by hand": (16, 2, 24, {"epochs": 3}),
    "without the short batch": (32, 1, 93, {"epochs": 3}),
    "steps that look like an epoch": (16, 1, 16, {"max_train_steps": 16, "num_train_epochs": 3}),
    "steps without epochs": (16, 1, 16, {"max_train_steps": 16}),
    "unknown": (16, 2, 24, {}),
}


def progress(batches, per_step, num_training_steps, config):
    """Return the part of the schedule that three epochs go through, and the messages."""
    from unittest import mock

    from accelerate import Accelerator

    from distsgd.integrations.accelerate import schedules
    from distsgd.integrations.elastic.team import Team

    accelerator = Accelerator(cpu=True)
    inner = torch.optim.SGD(torch.nn.Linear(1, 1).parameters(), 1.0)
    scheduler = torch.optim.lr_scheduler.LambdaLR(inner, lambda k: 1 - k / num_training_steps)
    share = torch.utils.data.DataLoader(range(-(-batches // 2)))
    optimizer, wrapper, share = accelerator.prepare(inner, scheduler, share)
    team = Team("allreduce", {"elastic": True, "rank": 0, "workers": 2})
    with mock.patch.object(schedules.log, "warning") as warning:
        schedules.fit_schedules(accelerator, team, [scheduler], batches, len(share))
    for number, _ in enumerate((batch for _ in range(3) for batch in share), start=1):
        if number % per_step == 0 and number <= config.get("max_train_steps", number):
            optimizer.step()
            wrapper.step()
    return scheduler.last_epoch / num_training_steps, str(warning.call_args_list)


def of_all_habits():
    return {name: progress(*habit) for name, habit in HABITS.items()}


def test_each_habit_ends_its_schedule_or_is_told():
    [found] = run_processes(of_all_habits, 1, fresh=True)
    assert "WILL NOT REACH ITS END" in found.pop("unknown")[1]
    assert {name: part for name, (part, _) in found.items()} == pytest.approx(dict.fromkeys(found, 1), abs=0.04)
