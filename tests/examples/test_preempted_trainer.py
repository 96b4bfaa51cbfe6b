"""With Trainer's `enable_jit_checkpoint`, all ranks save at one step, whenever each of them gets its signal."""

import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
from rank_pool import run_processes

from distsgd.core.real.last_step import LastStep


class Wish(threading.Event):
    number = 0


def test_ranks_agree_on_the_next_step_of_the_fastest_even_while_it_waits():
    store, wanted = dist.HashStore(), Wish()
    slow, fast = LastStep(store, 0, 2, lambda: 3, wanted), LastStep(store, 1, 2, lambda: 9, Wish())
    assert not any([slow.is_at(3), fast.is_at(9)])
    wanted.set()
    store.wait([f"halt promise {rank}" for rank in range(2)])
    assert [step for step in range(4, 12) if slow.is_at(step)] == [10, 11]  # a round may pass step 10
    assert fast.is_at(10)
    slow.close(), fast.close()


def test_a_rank_that_never_answers_does_not_block_the_end():
    alone = LastStep(store := dist.HashStore(), 0, 2, lambda: 0, wanted := Wish())
    wanted.set()
    store.wait(["halt promise 0"])
    with ThreadPoolExecutor() as pool:
        answer = pool.submit(alone.is_at, 1)
        alone.close()
        assert not answer.result()


class Line(torch.nn.Linear):
    def forward(self, x):
        return {"loss": super().forward(x).square().mean()}


def train(folder, method, settings, signalled_at):
    """Return the step at which the training stops, and that at which it ends after resuming."""
    import transformers

    from distsgd.integrations.transformers import distribute

    rank = dist.get_rank()
    os.environ.update(RANK=str(rank), LOCAL_RANK=str(rank), WORLD_SIZE="2", LOCAL_WORLD_SIZE="2")
    os.environ.update(MASTER_ADDR="127.0.0.1")

    class Preempt(transformers.TrainerCallback):
        def on_step_begin(self, args, state, control, **_):
            if state.global_step == signalled_at[rank]:
                signal.raise_signal(signal.SIGTERM)

    def trainer(steps, *callbacks):
        quiet = {"report_to": [], "disable_tqdm": True, "save_strategy": "no", "logging_strategy": "no"}
        quiet |= {"use_cpu": True, "average_tokens_across_devices": False}
        arguments = transformers.TrainingArguments(folder, max_steps=steps, enable_jit_checkpoint=True, **quiet)
        data = [{"x": x} for x in torch.randn(64, 4)]
        made = transformers.Trainer(Line(4, 1), arguments, train_dataset=data, callbacks=[*callbacks])
        for each in made.callback_handler.callbacks:
            if hasattr(each, "jit_manager"):
                each.jit_manager.kill_wait = 0
        distribute(made, method, timeout_s=60, **settings)
        return made

    stopped = trainer(1_000_000, Preempt()).train().global_step
    return stopped, trainer(stopped + 21).train(resume_from_checkpoint=True).global_step


@pytest.mark.slow
@pytest.mark.multiproc
@pytest.mark.parametrize(
    ("method", "settings", "signalled_at"), [("diloco", {"period": 10}, (2, 7)), ("allreduce", {}, (None, 3))]
)
def test_a_preempted_trainer_saves_one_checkpoint_and_resumes(method, settings, signalled_at, tmp_path):
    (stopped, ended), other = run_processes(train, 2, str(tmp_path), method, settings, signalled_at, fresh=True)
    assert [*other] == [stopped, ended] == [stopped, stopped + 21]
    [checkpoint] = Path(tmp_path).iterdir()
    assert checkpoint.name == f"checkpoint-{stopped}"
    files = {each.name for each in checkpoint.iterdir()}
    assert {"model.safetensors", "distsgd_rank0.pt", "distsgd_rank1.pt"} <= files
    assert "checkpoint-is-incomplete.txt" not in files
