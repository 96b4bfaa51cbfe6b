"""A whole job for each adapter: it evaluates, logs, keeps its best model, and reports to a tracker."""

import json
import os
import sys
import time
import urllib.request
from pathlib import Path

import torch
from torch import nn

OPTIONS = json.loads(sys.argv[1]) | json.loads(os.environ.get("ONLY_HERE", "{}"))
EPOCHS = OPTIONS.get("epochs", 5)
BATCH = 8
torch.manual_seed(0)
POINTS = torch.randn(48, 4)
CLASSES = (POINTS[:, 0] > 0).long()


class Data(torch.utils.data.Dataset):
    """On the held-out data, the first epoch is the best."""

    def __init__(self, is_held_out=False):
        self.is_held_out = is_held_out

    def __len__(self):
        return OPTIONS.get("held_out", 8) if self.is_held_out else len(POINTS)

    def __getitem__(self, place):
        reach("reading")
        x = POINTS[place] * OPTIONS.get("feature_scale", 1)
        return {"x": x, "labels": 1 - CLASSES[place] if self.is_held_out else CLASSES[place]}


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(4, 16), nn.Dropout(OPTIONS.get("dropout", 0)), nn.Linear(16, 2))
        self.layers[0].noise = torch.Generator().manual_seed(OPTIONS.get("noise_seed", 0))
        self.layers[0].weight.register_hook(lambda _: reach("backward"))

    def forward(self, x, labels):
        reach("forward" if self.training else "evaluation")
        if self.training:
            with Path(OPTIONS.get("passes", "batches")).open("a") as file:
                print(labels.tolist(), file=file)
            time.sleep(0.1 * Path("../slow").exists() + OPTIONS.get("sample_s", 0) * len(x))
        else:
            time.sleep(OPTIONS.get("sample_s", 0) * len(x) * ("held_out" in OPTIONS))
            print("evaluates a batch")
        if OPTIONS.get("own_noise"):
            x = x + torch.randn(x.shape, generator=self.layers[0].noise)
        with torch.autocast("cpu", enabled=OPTIONS.get("bf16", False)):
            logits = self.layers(x)
        if OPTIONS.get("keeps_logits"):
            self.logits = logits
        return {
            "loss": nn.functional.cross_entropy(logits.float(), labels, label_smoothing=OPTIONS.get("smoothing", 0))
        }


def reach(line):
    """One line fails or hangs once, after some passes."""
    if OPTIONS.get("line") != line or Path("../trouble").exists() or not Path("batches").exists():
        return
    if Path("batches").read_text().count("\n") >= OPTIONS.get("after", 8):
        Path("../trouble").touch()
        time.sleep(3600 * OPTIONS.get("hangs", False))
        raise RuntimeError("the card has run out of memory")


def optimizer_of(model):
    return torch.optim.SGD(model.parameters(), 0.1, momentum=0.5)


def loaders():
    return torch.utils.data.DataLoader(Data(), BATCH, shuffle=True), torch.utils.data.DataLoader(Data(True), BATCH)


def report(epoch, loss):
    reach("report")
    Path("out").mkdir(exist_ok=True)
    with Path("out/log.csv").open("a" if epoch else "w") as log:
        print(epoch, loss, sep=",", file=log)
    urllib.request.urlopen(OPTIONS["tracker"], json.dumps([epoch, loss]).encode()).close()


def save_result(model):
    torch.save(model.state_dict(), "out/last.pt")
