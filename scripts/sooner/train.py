"""Fine-tunes with TRL and LoRA, and knows nothing of distsgd: `train.py FOLDER SECONDS STEPS RATE BATCHES`.

FOLDER has the model and the data. A sleep fills the computing time up to SECONDS for each sample.
A step has so many BATCHES of two samples in each process.
The file `times` gets the start of the first pass and the end of each step. `end.json` says when the model was saved.
"""

import json
import sys
import time
from pathlib import Path
from typing import Any

import torch
from datasets import Dataset
from peft import LoraConfig
from transformers import AutoModelForCausalLM, AutoTokenizer, TrainerCallback, set_seed
from trl import SFTConfig, SFTTrainer


def note_time(step: int) -> None:
    with Path("times").open("a") as file:
        print(step, time.time(), file=file)


class PacedTrainer(SFTTrainer):  # type: ignore[misc]
    """A trainer with the speed of a slower device. It takes a backward pass to need as long as its forward pass."""

    def compute_loss(self, model: Any, inputs: Any, *arguments: Any, **options: Any) -> Any:
        if not Path("times").exists():
            note_time(0)
        begun_s = time.monotonic()
        begun_cpu_s = time.thread_time()
        loss = super().compute_loss(model, inputs, *arguments, **options)
        due_s = float(sys.argv[2]) * len(inputs["input_ids"]) / (1 if torch.is_grad_enabled() else 2)
        time.sleep(max(0.0, begun_s + due_s - time.monotonic() - (time.thread_time() - begun_cpu_s)))
        return loss


class Times(TrainerCallback):
    """The writer of the file `times`."""

    def on_step_end(self, args: Any, state: Any, *_: Any, **__: Any) -> None:
        note_time(state.global_step)


def main() -> None:
    folder = Path(sys.argv[1])
    set_seed(0)
    settings = SFTConfig(
        "out",
        num_train_epochs=1,
        per_device_train_batch_size=2,
        gradient_accumulation_steps=int(sys.argv[5]),
        learning_rate=float(sys.argv[4]),
        warmup_steps=5,
        save_steps=100,
        use_cpu=True,
        bf16=False,
        activation_checkpointing=False,
        disable_tqdm=True,
        report_to="none",
    )
    samples = json.loads((folder / "train.json").read_text())[: 8 * int(sys.argv[3])]
    trainer: Any = PacedTrainer(
        AutoModelForCausalLM.from_pretrained(folder / "model", dtype="float32"),
        settings,
        train_dataset=Dataset.from_dict({"input_ids": samples}),
        processing_class=AutoTokenizer.from_pretrained(folder / "model"),
        peft_config=LoraConfig(r=8, lora_alpha=16, target_modules="all-linear", fan_in_fan_out=True),
        callbacks=[Times()],
    )
    trainer.train()
    trainer.save_model("final")
    saved_at = time.time()
    with torch.no_grad():
        batches = torch.tensor(json.loads((folder / "held_out.json").read_text())).split(32)
        logits = (trainer.model.eval()(each[:, :-1]).logits.flatten(0, 1) for each in batches)
        losses = map(torch.nn.functional.cross_entropy, logits, (each[:, 1:].flatten() for each in batches))
        loss = float(torch.stack([*losses]).mean())
    Path("end.json").write_text(json.dumps({"saved_at": saved_at, "loss": loss}))


if __name__ == "__main__":
    main()
