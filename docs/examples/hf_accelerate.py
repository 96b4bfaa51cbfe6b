"""Trains a small Llama on the bytes of a text file, with SparseLoCo and Hugging Face's Accelerate.

    torchrun --nproc-per-node=2 hf_accelerate.py input.txt out

Run the same command again to resume from the last checkpoint.
"""

import sys
from pathlib import Path

import torch
from accelerate import Accelerator
from transformers import LlamaConfig, LlamaForCausalLM, get_cosine_schedule_with_warmup, set_seed

from distsgd.integrations.accelerate import prepare

STEPS, SAVE_EVERY = 200, 20
BATCH, ACCUMULATE = 8, 2


@torch.no_grad()
def evaluate(label: str) -> None:
    with optimizer.averaged():
        accelerator.print(f"{label}: validation loss {model(validation, labels=validation).loss.item()}")


accelerator = Accelerator(
    cpu=not torch.cuda.is_available(), gradient_accumulation_steps=ACCUMULATE, step_scheduler_with_optimizer=False
)
text_file, out = map(Path, sys.argv[1:])
rows = torch.tensor(list(text_file.read_bytes()), device=accelerator.device).unfold(0, 32, 32)
training, validation = rows[:-64], rows[-64:]

set_seed(accelerator.process_index)  # each rank draws its own batches, but all start from the weights of rank 0
sizes = {"hidden_size": 64, "intermediate_size": 128, "num_hidden_layers": 2, "num_attention_heads": 4}
model = LlamaForCausalLM(LlamaConfig(vocab_size=256, tie_word_embeddings=True, **sizes))
optimizer = torch.optim.AdamW(model.parameters(), lr=3e-3)
scheduler = get_cosine_schedule_with_warmup(optimizer, 5, STEPS)
model, optimizer, scheduler = prepare(accelerator, model, optimizer, scheduler, method="sparseloco")

done = max((int(folder.name.removeprefix("checkpoint-")) for folder in out.glob("checkpoint-*")), default=0)
if done:
    accelerator.load_state(out / f"checkpoint-{done}")

for step in range(done + 1, STEPS + 1):
    for _ in range(ACCUMULATE):
        batch = training[torch.randint(len(training), (BATCH,))]
        with accelerator.accumulate(model):
            accelerator.backward(model(batch, labels=batch).loss)
    accelerator.clip_grad_norm_(model.parameters(), 1.0)
    optimizer.step()
    scheduler.step()
    optimizer.zero_grad()
    if step % SAVE_EVERY == 0:
        accelerator.save_state(out / f"checkpoint-{step}")
        evaluate(f"step {step}")

optimizer.finish()
evaluate("final model")
accelerator.unwrap_model(model).save_pretrained(out / "final", is_main_process=accelerator.is_main_process)
accelerator.end_training()
