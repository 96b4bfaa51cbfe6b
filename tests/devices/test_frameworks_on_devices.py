"""The manual's scripts for Trainer, Accelerate and Lightning, and `model=pretrained`, on the "cuda" stand-in."""

import bz2
import io
import math
import os
import re
import runpy
import sys
import warnings
from contextlib import chdir, redirect_stdout
from pathlib import Path
from unittest import mock

import pytest
import torch
import torch.distributed as dist
from harness import configure
from networks.reserved_port import reserved_port
from runs import CPU, GPU
from safetensors.torch import load_file
from tiny_models import chat, publish, write_lines

from distsgd.runner.runs.folder import RunFolder
from distsgd.runner.training.train import train

pytestmark = [pytest.mark.needs("stand_in"), pytest.mark.multiproc, pytest.mark.slow]
ROOT = Path(__file__).parents[2]
STEPS, SAVE_EVERY = 26, 13  # the checkpoint and the end both fall between two of DiLoCo's means


@pytest.fixture(autouse=True)
def no_hub(monkeypatch):
    monkeypatch.setenv("HF_HUB_OFFLINE", "1")  # the processes inherit these
    monkeypatch.setenv("HF_HUB_DISABLE_TELEMETRY", "1")


def run_script(machine, folder, port):
    """Run train.py as torchrun does on one of two machines. Return the loss and the weights that it ends with."""
    from accelerate.state import AcceleratorState, GradientState

    AcceleratorState._reset_state(reset_partial_state=True)
    GradientState._reset_state()
    variables = {"RANK": machine.rank, "GROUP_RANK": machine.rank, "WORLD_SIZE": 2, "TORCHELASTIC_RUN_ID": "none"}
    variables |= {"LOCAL_RANK": 0, "LOCAL_WORLD_SIZE": 1, "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": port}
    with (
        chdir(folder),
        mock.patch.dict(os.environ, {name: str(value) for name, value in variables.items()}),
        mock.patch.object(sys, "argv", ["train.py", "input.txt", "out"]),
        mock.patch.object(dist, "init_process_group", wraps=dist.init_process_group) as joining,
        redirect_stdout(io.StringIO()) as output,
        warnings.catch_warnings(),
    ):
        warnings.filterwarnings("ignore", module="lightning")  # its advice on loaders and folders
        warnings.filterwarnings("ignore", r"barrier\(\): using the device")  # the stand-in binds no group to a GPU
        model = runpy.run_path("train.py", run_name="__main__")["model"]
    assert "nccl" in str(joining.call_args)
    if dist.is_initialized():
        dist.destroy_process_group()
    losses = re.findall(r"final model: validation loss (\S+)", output.getvalue())
    return [*map(float, losses)], [each.flatten().tolist() for each in model.parameters()]


@pytest.mark.parametrize("script", ["hf_trainer", "hf_accelerate", "with_lightning"])
def test_a_script_trains_one_model_and_resumes_to_the_same_bits(machines, tmp_path, script):
    source = (ROOT / f"docs/examples/{script}.py").read_text().replace("= 200, 20", f"= {STEPS}, {SAVE_EVERY}")
    source = source.replace('"sparseloco"', '"diloco", period=10, outer_momentum=0.5')
    in_order = 'sampler=torch.utils.data.DistributedSampler(rows[:-2048], 2, int(os.environ["RANK"]), False)'
    (tmp_path / "train.py").write_text(source.replace("shuffle=True", in_order))  # Lightning would shuffle anew
    with bz2.open(ROOT / "runner/data/shakespeare.txt.bz2") as text:
        (tmp_path / "input.txt").write_bytes(text.read(20_000))
    ([loss], first), (_, second) = whole = machines.run(run_script, ["cuda"] * 2, tmp_path, reserved_port())
    assert loss < math.log(256) - 1.5
    assert first == second
    [last] = tmp_path.glob(f"out/checkpoint-*{STEPS}*")
    last.rename(tmp_path / "last")
    assert machines.run(run_script, ["cuda"] * 2, tmp_path, reserved_port()) == whole


def fine_tune(machine, typed, folder):
    with mock.patch.dict(os.environ, DISTSGD_CACHE=f"{machine.folder}/cache"):
        config = configure(*typed.split())
        folder.mkdir(exist_ok=True)
        train(config, folder, CPU if config.device == "cpu" else GPU)
    dist.barrier()


@pytest.mark.parametrize("settings", ["", "model.lora=2"], ids=["all weights", "LoRA"])
def test_a_pretrained_model_learns_what_it_learns_on_cpus(machines, tmp_path, settings):
    publish(tmp_path / "tiny", "gemma2")
    write_lines(tmp_path / "chats.jsonl", [{"messages": chat(f"{n} + 1?", f"{n + 1}")} for n in range(40)])
    typed = f"model=pretrained model.name={tmp_path}/tiny dataset=text dataset.root={tmp_path}/chats.jsonl {settings}"
    typed += " launcher=local nodes=2 steps=4 batch_size=2 algorithm=diloco algorithm.period=2 save_model=true"
    places = {"cpu": "device=cpu", "exact": "device=cuda precision=float32", "fast": "device=cuda"}
    for name, place in places.items():
        place += " backend=gloo"
        machines.run(fine_tune, ["cuda"] * 2, f"{typed} {place}", tmp_path / name, backend="gloo")
    cpu, exact, fast = (RunFolder(tmp_path / name).summary() for name in places)
    assert (exact["device"], fast["precision"]) == ("cuda", "bfloat16")
    assert exact["loss_mean_model"] == pytest.approx(cpu["loss_mean_model"], rel=1e-5)
    assert fast["loss_mean_model"] == pytest.approx(cpu["loss_mean_model"], rel=0.02)
    [expected], [found] = ([*map(load_file, (tmp_path / name).rglob("*.safetensors"))] for name in ("cpu", "exact"))
    torch.testing.assert_close(found, expected)
