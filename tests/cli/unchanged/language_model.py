"""A tiny, partly frozen GPT-2 under Trainer. It treats its output folder as the examples of transformers do."""

import errno
import time
from pathlib import Path

import torch
from task import OPTIONS, save_result
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainerCallback, TrainingArguments
from transformers.trainer_utils import get_last_checkpoint


class Noting(TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        with Path("batches").open("a") as file:
            file.write(f"[{state.global_step}]\n")
        time.sleep(0.25 * Path("../slow").exists())


class WithSmallDisk(Trainer):
    def _save_rng_state(self, output_dir):
        if Path("full").exists():
            raise OSError(errno.ENOSPC, "No space left on device")
        super()._save_rng_state(output_dir)


last = None
if any(Path("out").glob("*")) and not (last := get_last_checkpoint("out")):
    raise ValueError("the output folder is not empty")
torch.manual_seed(0)
model = GPT2LMHeadModel(GPT2Config(vocab_size=32, n_positions=8, n_embd=8, n_layer=1, n_head=1))
model.transformer.wpe.requires_grad_(False)
data = [{"input_ids": each, "labels": each} for each in torch.randint(32, (OPTIONS.get("samples", 96), 8))]
settings = {"max_steps": 150, "learning_rate": 0.01, "save_strategy": "no", "use_cpu": True, "disable_tqdm": True}
arguments = TrainingArguments("out", **settings | OPTIONS.get("arguments", {}))
trainer = WithSmallDisk(model, arguments, train_dataset=data, eval_dataset=data[:8], callbacks=[Noting()])
trainer.train(resume_from_checkpoint=bool(last))
save_result(model)
