"""Accelerate, with its `accumulate` or by hand. The schedule of the latter is not prepared."""

import itertools
import math

import sentences
import torch
from accelerate import Accelerator
from sentences import ACCUMULATION, EPOCHS, OPTIONS


def inside_accumulate():
    completed_steps = 0
    prepared = accelerator.prepare(torch.optim.lr_scheduler.ExponentialLR(inner, 0.99))
    for _ in range(EPOCHS):
        for place, batch in enumerate(loader):
            if OPTIONS.get("skips_block") == place:
                continue
            if OPTIONS.get("has_two_blocks"):
                with accelerator.accumulate(model):
                    accelerator.backward(model(**batch)["loss"])
            if OPTIONS.get("clears") == "before the block":
                optimizer.zero_grad()
            with accelerator.accumulate(model):
                if OPTIONS.get("clears") == "in the block":
                    optimizer.zero_grad()
                if OPTIONS.get("drops_some") and batch["input_ids"][0, 0] < 4:
                    continue
                if OPTIONS.get("skips_early") and not accelerator.sync_gradients:
                    continue
                accelerator.backward(model(**batch)["loss"])
                if OPTIONS.get("has_second_loss"):
                    model(**batch)["loss"].mul(0.1).backward()
                if accelerator.sync_gradients:
                    accelerator.clip_grad_norm_(model.parameters(), sentences.CLIP)
                    completed_steps += 1
                optimizer.step()
                (prepared.scheduler if OPTIONS.get("schedule_by_batch") else prepared).step()
                optimizer.zero_grad()
            if completed_steps == sentences.STEPS > 0:
                return completed_steps
    return completed_steps


def gathered(batches):
    rest = iter(batches)
    while some := [*itertools.islice(rest, ACCUMULATION)]:
        yield from some


def by_hand():
    completed_steps = 0
    schedule = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, EPOCHS * math.ceil(len(loader) / ACCUMULATION))
    for _ in range(EPOCHS):
        for place, batch in enumerate(gathered(loader) if OPTIONS.get("gathers") else loader, start=1):
            loss = model(**batch)["loss"] / ACCUMULATION
            accelerator.backward(loss)
            if place % ACCUMULATION == 0 or place == len(loader):
                accelerator.clip_grad_norm_(model.parameters(), sentences.CLIP)
                optimizer.step()
                schedule.step()
                optimizer.zero_grad()
                completed_steps += 1
            if OPTIONS.get("keeps_losses"):
                losses.append(loss.item())
    return completed_steps


accelerator = Accelerator(cpu=True, gradient_accumulation_steps=1 if OPTIONS.get("by_hand") else ACCUMULATION)
losses = []
net = sentences.Net()
inner = sentences.optimizer_of(net)
model, optimizer, loader = accelerator.prepare(net, inner, sentences.loader())
sentences.save_result(net, step=by_hand() if OPTIONS.get("by_hand") else inside_accumulate(), losses=losses)
accelerator.end_training()
