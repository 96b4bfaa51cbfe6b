"""Trains a small Llama on the bytes of a text file, with SparseLoCo and Hugging Face's Trainer.

    torchrun --nproc-per-node=2 hf_trainer.py input.txt out

Run the same command again to resume from the last checkpoint.
"""

import sys
from pathlib import Path

import torch
from transformers import LlamaConfig, LlamaForCausalLM, Trainer, TrainingArguments, set_seed
from transformers.trainer_utils import get_last_checkpoint

from distsgd.integrations.transformers import distribute

STEPS, SAVE_EVERY = 200, 20

text_file, out = map(Path, sys.argv[1:])
out.mkdir(parents=True, exist_ok=True)
rows = [{"input_ids": row, "labels": row} for row in torch.tensor(list(text_file.read_bytes())).unfold(0, 32, 32)]

set_seed(0)
sizes = {"hidden_size": 64, "intermediate_size": 128, "num_hidden_layers": 2, "num_attention_heads": 4}
model = LlamaForCausalLM(LlamaConfig(vocab_size=256, tie_word_embeddings=True, **sizes))
arguments = TrainingArguments(
    output_dir=str(out),
    max_steps=STEPS,
    learning_rate=3e-3,
    warmup_steps=5,
    weight_decay=0.1,
    gradient_accumulation_steps=2,
    max_grad_norm=1.0,
    eval_strategy="steps",
    eval_steps=SAVE_EVERY,
    save_steps=SAVE_EVERY,
    use_cpu=not torch.cuda.is_available(),
    ddp_find_unused_parameters=False,
    report_to="none",
)
trainer = Trainer(model, arguments, train_dataset=rows[:-64], eval_dataset=rows[-64:])
distribute(trainer, "sparseloco")
trainer.train(resume_from_checkpoint=get_last_checkpoint(out))

trainer.accelerator.print(f"final model: validation loss {trainer.evaluate()['eval_loss']}")
trainer.save_model(out / "final")
trainer.accelerator.end_training()
