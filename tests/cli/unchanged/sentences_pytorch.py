"""A plain loop that accumulates by hand. Each option adds something that people's scripts do."""

import contextlib
import os

import sentences
import torch
from sentences import ACCUMULATION, EPOCHS, OPTIONS


def one_ahead(batches):
    waiting = []
    for batch in batches:
        yield from waiting
        waiting = [batch]
    yield from waiting


class Run:
    def __init__(self):
        self.model = self.net = sentences.Net()
        self.loader = sentences.loader()
        if "RANK" in os.environ:
            torch.distributed.init_process_group("gloo")
            self.model = torch.nn.parallel.DistributedDataParallel(self.net)
            sampler = torch.utils.data.DistributedSampler(sentences.DATA)
            self.loader = torch.utils.data.DataLoader(sentences.DATA, sentences.BATCH, sampler=sampler)
        if OPTIONS.get("compiles"):
            self.model = torch.compile(self.model, backend="aot_eager")
        parts = self.net.layers[::2] if OPTIONS.get("two_optimizers") else [self.net]
        self.optimizers = [*map(sentences.optimizer_of, parts)]
        self.scaler = torch.GradScaler("cpu", enabled=OPTIONS.get("scales", False))
        self.ema = torch.optim.swa_utils.AveragedModel(self.net)
        self.count = 0

    def train_epoch(self, epoch, adjust):
        self.model.train()
        for place, batch in enumerate(one_ahead(self.loader) if OPTIONS.get("reads_ahead") else self.loader, 1):
            is_last = place % ACCUMULATION == 0 or place == len(self.loader)
            with contextlib.nullcontext() if is_last else getattr(self.model, "no_sync", contextlib.nullcontext)():
                self.scaler.scale(self.model(**batch)["loss"] / ACCUMULATION).backward()
            if is_last:
                self.update()
                adjust(epoch + place / len(self.loader))
                self.count += 1

    def update(self):
        for each in self.optimizers:
            self.scaler.unscale_(each)
        torch.nn.utils.clip_grad_norm_(self.net.parameters(), sentences.CLIP)
        for each in self.optimizers:
            self.scaler.step(each)
            each.zero_grad()
        self.scaler.update()
        self.ema.update_parameters(self.net)

    def training_loss(self):
        self.model.eval()
        in_order = torch.utils.data.DataLoader(sentences.DATA, sentences.BATCH)
        loader = in_order if OPTIONS.get("evaluates_in_order") else self.loader
        return sum(self.net(**batch)["loss"].item() for batch in loader) / len(loader)


def by_hand(epochs):
    for each in run.optimizers:
        each.param_groups[0]["lr"] = 0.3 * (1 - epochs / EPOCHS)


for _ in range(OPTIONS.get("trainings", 1)):
    run = Run()
    next(iter(run.loader))
    if not OPTIONS.get("sets_rate"):
        scheduler = torch.optim.lr_scheduler.ExponentialLR(run.optimizers[0], 0.99)
    for epoch in range(EPOCHS):
        run.train_epoch(epoch, by_hand if OPTIONS.get("sets_rate") else lambda _: scheduler.step())  # noqa: B023
        loss = run.training_loss()
more = {} if "RANK" in os.environ else {"loss": loss}
sentences.save_result(run.net, step=run.count, ema=run.ema.state_dict(), **more)
