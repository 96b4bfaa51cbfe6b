"""A loop with `optimizer.sampler()`. Its loss must be a mean over samples, so no token is left out."""

import os
from contextlib import nullcontext

import sentences
import torch
from sentences import ACCUMULATION, OPTIONS

from distsgd import DistributedOptimizer

if "RANK" in os.environ:
    torch.distributed.init_process_group("gloo")
model = sentences.Net()
optimizer = DistributedOptimizer(
    sentences.optimizer_of(model), model, OPTIONS.get("method", "allreduce"), worker="node"
)
sampler = optimizer.sampler(sentences.WORDS, sentences.BATCH, batches_per_step=ACCUMULATION)
loader = torch.utils.data.DataLoader(sentences.WORDS, batch_sampler=sampler, **sentences.LOADERS)
total = sentences.EPOCHS * sampler.steps_per_epoch
schedule = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, total)
batches = iter(loader)
for _ in optimizer.steps(total, schedule):
    for left in reversed(range(ACCUMULATION)):
        words = next(batches)
        with optimizer.no_sync() if left else nullcontext():
            (model(input_ids=words, labels=words)["loss"] / ACCUMULATION).backward()
    torch.nn.utils.clip_grad_norm_(model.parameters(), sentences.CLIP)
    optimizer.step()
    optimizer.zero_grad()
    schedule.step()
optimizer.finish()
sentences.save_result(model, step=schedule.last_epoch)
