"""Trains a small Llama on the bytes of a text file, with DiLoCo and Hugging Face's Trainer.

    torchrun --nproc-per-node=2 hf_trainer.py input.txt out

Run the same command again to resume from the last checkpoint.
"""

import sys
from pathlib import Path
from typing import Any

import torch
from transformers import LlamaConfig, LlamaForCausalLM, Trainer, TrainingArguments, set_seed
from transformers.trainer_utils import get_last_checkpoint

import distsgd

STEPS, SAVE_EVERY = 200, 20


class DiLoCoTrainer(Trainer):
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        optimizer = self.create_optimizer()
        self.diloco = distsgd.DistributedOptimizer(optimizer, self.model, "diloco", period=10, outer_momentum=0.5)
        self.optimizer = self.diloco  # Trainer will wrap this one

    def evaluate(self, *args: Any, **kwargs: Any) -> dict[str, float]:
        with self.diloco.averaged():
            return super().evaluate(*args, **kwargs)

    def save_model(self, *args: Any, **kwargs: Any) -> None:
        with self.diloco.averaged():
            super().save_model(*args, **kwargs)

    def _save_optimizer_and_scheduler(self, output_dir: str) -> None:
        """Save every worker's state, to resume exactly. Trainer saves only that of rank 0."""
        super()._save_optimizer_and_scheduler(output_dir)
        self.accelerator.save(self.diloco.state_dict(all_ranks=True), Path(output_dir, "optimizer.pt"))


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
trainer = DiLoCoTrainer(model, arguments, train_dataset=rows[:-64], eval_dataset=rows[-64:])
trainer.train(resume_from_checkpoint=get_last_checkpoint(out))
trainer.diloco.finish()

trainer.accelerator.print(f"final model: validation loss {trainer.evaluate()['eval_loss']}")
trainer.save_model(out / "final")
trainer.accelerator.end_training()
