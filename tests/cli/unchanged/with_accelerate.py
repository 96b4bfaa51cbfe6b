import math

import torch
from accelerate import Accelerator, DistributedType, FullyShardedDataParallelPlugin, PartialState
from task import BATCH, OPTIONS, Data, MovingAverage, Net, save_result
from torch.utils.data import DataLoader
from transformers.optimization import get_linear_schedule_with_warmup

EPOCHS, ACCUMULATION = OPTIONS.get("epochs", 20), OPTIONS.get("accumulation", 2)
accelerator = Accelerator(cpu=True, gradient_accumulation_steps=ACCUMULATION)
if OPTIONS.get("is_sharded"):  # Accelerate offers FSDP2 only on GPUs, although it works on CPUs
    accelerator.state.distributed_type = DistributedType.FSDP
    PartialState().distributed_type = DistributedType.FSDP
    accelerator.state.fsdp_plugin = FullyShardedDataParallelPlugin(fsdp_version=2)
model, training, held_out = Net(), DataLoader(Data(), BATCH, shuffle=True), DataLoader(Data(8, first=1000), 8)
optimizer = torch.optim.AdamW(model.layers.parameters(), 0.01)
last_step = OPTIONS.get("steps", math.inf)
length = EPOCHS * len(training) // ACCUMULATION if last_step == math.inf else last_step * accelerator.num_processes
scheduler = get_linear_schedule_with_warmup(optimizer, 0, length)
objects = model, optimizer, held_out, training, scheduler
model, optimizer, held_out, training, scheduler = accelerator.prepare(*objects)

average = MovingAverage(model)
last_step = OPTIONS.get("ends_at", last_step)
if steps := OPTIONS.get("resumes", 0):
    accelerator.load_state("own")
first, used = divmod(steps * ACCUMULATION, len(training))
for epoch in range(first, EPOCHS):
    model.train()
    for number, batch in enumerate(training):
        if epoch == first and number < used:
            continue
        with accelerator.accumulate(model):
            accelerator.backward(model(**batch)["loss"])
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()
        if not accelerator.sync_gradients:
            continue
        steps += 1
        average.update(model)
        if steps == OPTIONS.get("saves_at") and (accelerator.is_main_process or OPTIONS.get("is_sharded")):
            accelerator.save_state("own")
        if steps >= last_step:
            break
    model.eval()
    with torch.no_grad():
        print(f"epoch {epoch}: {[model(**batch)['loss'].item() for batch in held_out]}")
    if steps >= last_step:
        break

accelerator.wait_for_everyone()
steps = steps if OPTIONS.get("is_alone") else optimizer.stats()["steps"]
save_result(accelerator.unwrap_model(model), step=steps, average=average.shadow)
print(f"the last learning rate is {scheduler.get_last_lr()[0]}")
