"""The task of the scripts for a split batch: sentences of unequal lengths, and a model with an unused layer."""

import json
import os
import sys
import time
from pathlib import Path

import torch
from torch import nn

OPTIONS = json.loads(sys.argv[1]) if len(sys.argv) > 1 else {}
LOADERS = {"num_workers": 1, "multiprocessing_context": "fork"} if OPTIONS.get("loaders") else {}
BATCH = OPTIONS.get("batch", 3)
ACCUMULATION = OPTIONS.get("accumulation", 4)
EPOCHS = OPTIONS.get("epochs", 3)
STEPS = OPTIONS.get("endless", 0)  # with a sampler that never ends
CLIP = 0.2
torch.manual_seed(0)
WORDS = torch.randint(1, 16, (OPTIONS.get("samples", 77), 10))
LABELS = WORDS.masked_fill(torch.arange(10) >= torch.randint(OPTIONS.get("shortest", 2), 11, (len(WORDS), 1)), -100)
DATA = [{"input_ids": words, "labels": labels} for words, labels in zip(WORDS, LABELS, strict=True)]
if "ALLOWANCE" in os.environ:  # a test may shorten the rest of a machine that has missed a step
    from distsgd.split_batch.led import accounts

    accounts.ALLOWANCE = float(os.environ["ALLOWANCE"])


def note_batch(model, _, inputs):
    """A test makes the file `../pause`, and the next script that has done its imports deletes it."""
    if model.training:
        while Path("../pause").exists():
            time.sleep(0.1)
        with Path("batches").open("a") as file:
            print(json.dumps(inputs["input_ids"][:, 0].tolist()), file=file)
        time.sleep(0.25 * Path("../slow").exists() + float(os.environ.get("SAMPLE_S", 0)) * len(inputs["input_ids"]))


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Embedding(16, 8), nn.Dropout(OPTIONS.get("dropout", 0)), nn.Linear(8, 16))
        self.unused = nn.Linear(2, 2).requires_grad_(OPTIONS.get("has_unused", False))
        self.register_forward_pre_hook(note_batch, with_kwargs=True)

    def forward(self, input_ids, labels):
        logits = self.layers(input_ids)
        if OPTIONS.get("is_contrastive"):
            return {"loss": nn.functional.cross_entropy(logits[:, 0] @ logits[:, 1].T, torch.arange(len(logits)))}
        return {"loss": nn.functional.cross_entropy(logits[:, :-1].flatten(0, 1), labels[:, 1:].flatten())}


def optimizer_of(model):
    """Unlike Adam, SGD shows a gradient that is too large or too small."""
    Path("../pause").unlink(missing_ok=True)
    return torch.optim.SGD(model.parameters(), OPTIONS.get("rate", 0.3), momentum=0.5, weight_decay=0.01)


class Endless(torch.utils.data.Sampler):
    def __iter__(self):
        order = torch.Generator().manual_seed(1)
        while True:
            yield from torch.randperm(len(DATA), generator=order).tolist()


def loader():
    if STEPS:
        return torch.utils.data.DataLoader(DATA, BATCH, sampler=Endless())
    return torch.utils.data.DataLoader(DATA, BATCH, shuffle=True, **LOADERS)


def save_result(model, **more):
    if os.environ.get("LOCAL_RANK", "0") == "0":
        torch.save({"weights": model.state_dict(), **more}, "result.pt")
