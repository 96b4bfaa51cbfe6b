"""Under one torchrun, the frameworks spare a slow link, and need no shared disk."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.multiproc]
SERVER = Path(__file__).parent / "script_server.py"
START = """
import os, pathlib, socket, struct
import torch, torch.distributed as dist
from torch import nn

rank = int(os.environ["RANK"])
os.environ.update(LOCAL_RANK="0", LOCAL_WORLD_SIZE="1", GROUP_RANK=str(rank), NODE_RANK=str(rank))
disk, data = pathlib.Path(f"disk{rank}"), [{"x": n, "labels": n % 4} for n in range(64)]

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.base = nn.Embedding(30_000, 64).requires_grad_(False)
        torch.manual_seed(rank)
        self.adapter = nn.Linear(64, 4)

    def forward(self, x, labels):
        return {"loss": nn.functional.cross_entropy(self.adapter(self.base(x)), labels)}

def received():
    total = 0
    for number in os.listdir("/proc/self/fd"):
        try:
            with socket.fromfd(int(number), socket.AF_INET, socket.SOCK_STREAM) as each:
                total += struct.unpack_from("Q", each.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 200), 128)[0]
        except OSError:
            pass
    return total
"""
TRAINER = """
from transformers import Trainer, TrainingArguments
from distsgd.integrations.transformers import distribute

counts = []
as_trl = {"__name__": "trl.trainer"}
exec("def gather(accelerator, x): return accelerator.gather(x)", as_trl)

class WithMetrics(Trainer):
    def compute_loss(self, *args, **kwargs):
        counts.append(dist.group.WORLD._get_sequence_number_for_group())
        loss = super().compute_loss(*args, **kwargs)
        assert self.accelerator.gather_for_metrics(torch.tensor(3)).sum() == 6
        assert as_trl["gather"](self.accelerator, torch.ones(5)).shape == (10,)
        return loss

def train(steps, resumes, method="local_sgd"):
    settings = dict(use_cpu=True, report_to="none", save_steps=8, save_total_limit=1, per_device_train_batch_size=1)
    trainer = WithMetrics(Net(), TrainingArguments(str(disk), max_steps=steps, **settings), train_dataset=data)
    handle = distribute(trainer, method)
    trainer.train(resumes)
    assert trainer.args.average_tokens_across_devices
    return handle.optimizer.stats()["steps"]

train(16, False)
assert counts[1] == counts[6], "a local step waits"
assert [each.name for each in disk.iterdir()] == ["checkpoint-16"]
counts.clear()
assert (train(24, True), len(counts)) == (24, 8)
assert received() < 2e6
assert train(12, False, "auto") == 12
"""
ACCELERATE = """
from accelerate import Accelerator
from distsgd.integrations.accelerate import prepare

accelerator, model = Accelerator(cpu=True), Net()
model, optimizer = prepare(accelerator, model, torch.optim.AdamW(model.adapter.parameters()), method="local_sgd")
accelerator.backward(model(torch.tensor([rank]), torch.tensor([0]))["loss"])
optimizer.step()
accelerator.save_state(disk)
accelerator.load_state(disk)
optimizer.finish()
assert received() < 2e6
"""
LIGHTNING = """
import lightning
from lightning.pytorch.callbacks import ModelCheckpoint
from distsgd.integrations.lightning import DistributedStrategy

class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.net = Net()

    def training_step(self, batch):
        return self.net(**batch)["loss"]

    def configure_optimizers(self):
        return torch.optim.AdamW(self.net.adapter.parameters())

def fit(epochs, path=None):
    strategy, saving = DistributedStrategy("auto"), ModelCheckpoint("out")
    trainer = lightning.Trainer(strategy=strategy, num_nodes=2, devices=1, max_epochs=epochs, callbacks=saving)
    saving.setup = lambda *_, **__: None  # each machine keeps its own path, as if they were the same on two disks
    saving.dirpath = str(disk.absolute())
    trainer.fit(Module(), torch.utils.data.DataLoader(data, 4), ckpt_path=path)
    return trainer.global_step

fit(2)
[path] = disk.glob("*.ckpt")
assert fit(3, path) == 24
assert received() < 7e6  # "auto" times the link
"""


@pytest.fixture(scope="module")
def server():
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, SERVER], **pipes) as process:
        yield process


@pytest.mark.parametrize("code", [TRAINER, ACCELERATE, LIGHTNING], ids=["Trainer", "Accelerate", "Lightning"])
def test_equal_frozen_weights_stay_at_home_and_each_disk_can_resume(server, code, tmp_path):
    (tmp_path / "train.py").write_text(START + code + "dist.barrier()\n")
    print(json.dumps([str(tmp_path), "train.py"]), file=server.stdin, flush=True)
    statuses = json.loads(server.stdout.readline())
    assert statuses == [0, 0], "".join(log.read_text()[-3000:] for log in sorted(tmp_path.glob("*.log")))
