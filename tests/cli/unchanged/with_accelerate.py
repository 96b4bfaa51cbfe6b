import math

import torch
from accelerate import Accelerator
from task import BATCH, OPTIONS, Data, Net, save_result
from torch.utils.data import DataLoader
from transformers.optimization import get_linear_schedule_with_warmup

EPOCHS, ACCUMULATION = OPTIONS.get("epochs", 20), 2
accelerator = Accelerator(cpu=True, gradient_accumulation_steps=ACCUMULATION)
model, training, held_out = Net(), DataLoader(Data(), BATCH, shuffle=True), DataLoader(Data(8, first=1000), 8)
optimizer = torch.optim.AdamW(model.layers.parameters(), 0.01)
last_step = OPTIONS.get("steps", math.inf)
length = EPOCHS * len(training) // ACCUMULATION if last_step == math.inf else last_step * accelerator.num_processes
scheduler = get_linear_schedule_with_warmup(optimizer, 0, length)
objects = model, optimizer, held_out, training, scheduler
model, optimizer, held_out, training, scheduler = accelerator.prepare(*objects)

steps = 0
for epoch in range(EPOCHS):
    model.train()
    for batch in training:
        with accelerator.accumulate(model):
            accelerator.backward(model(**batch)["loss"])
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()
        if (steps := steps + accelerator.sync_gradients) >= last_step:
            break
    model.eval()
    with torch.no_grad():
        print(f"epoch {epoch}: {[model(**batch)['loss'].item() for batch in held_out]}")
    if steps >= last_step:
        break

accelerator.wait_for_everyone()
save_result(accelerator.unwrap_model(model))
print(f"the last learning rate is {scheduler.get_last_lr()[0]}")
