"""The job as a plain loop, with or without Accelerate."""

import os

import job
import torch
from job import OPTIONS

model = job.Net()
optimizer = job.optimizer_of(model)
training, held_out = job.loaders()
accelerator = None
if OPTIONS.get("accelerates"):
    import accelerate

    accelerator = accelerate.Accelerator(cpu=True)
    model, optimizer, training, held_out = accelerator.prepare(model, optimizer, training, held_out)
os.makedirs("out", exist_ok=True)  # noqa: PTH103
best = float("inf")
history = []
with open("out/open.csv", "w") as open_log:  # noqa: PTH123
    for epoch in range(job.EPOCHS):
        model.train()
        total = 0.0
        for batch in training:
            optimizer.zero_grad()
            loss = model(**batch)["loss"]
            accelerator.backward(loss) if accelerator else loss.backward()
            if "clips" in OPTIONS:
                torch.nn.utils.clip_grad_norm_(model.parameters(), OPTIONS["clips"])
            optimizer.step()
            job.reach("after the step")
            total += loss.item()
        model.eval()
        with torch.no_grad():
            losses = [model(**batch)["loss"].item() for batch in held_out]
        assert len(losses) == len(held_out) or not OPTIONS.get("counts_batches")
        held_out_loss = sum(losses) / len(losses)
        history.append(held_out_loss)
        job.report(epoch, held_out_loss)
        print(epoch, total, sep=",", file=open_log, flush=True)
        if held_out_loss < best:
            best = held_out_loss
            torch.save(model.state_dict(), "out/best.pt")
        if epoch == OPTIONS.get("lowers_rate_at"):
            optimizer.param_groups[0]["lr"] /= 2
        if epoch == OPTIONS.get("ends_at"):
            break
job.save_result(model)
