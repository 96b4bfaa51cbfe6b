"""Fine-tunes with TRL and LoRA, and knows nothing of distsgd: `paced_sft.py FOLDER SECONDS STEPS SAVE_STEPS`.

FOLDER has `model/` and `train.json`. Each step computes for SECONDS, as a sleep fills up what the CPU has not needed.
Waiting for the network comes on top. The file `times` gets the time at the end of each step. Its clock stops for saves.
"""

import json
import sys
import time
from pathlib import Path
from typing import Any

from datasets import Dataset
from peft import LoraConfig
from transformers import AutoModelForCausalLM, AutoTokenizer, TrainerCallback
from trl import SFTConfig, SFTTrainer

BATCH, LEARNING_RATE = 2, 2e-4


class Pace(TrainerCallback):
    def __init__(self, step_s: float) -> None:
        self.step_s, self.begun_s, self.saving_s = step_s, 0.0, 0.0

    def on_train_begin(self, *_: Any, **__: Any) -> None:
        self.begun_s = time.thread_time()

    def on_pre_optimizer_step(self, args: Any, state: Any, *_: Any, **__: Any) -> None:
        self.computed_s = time.thread_time() - self.begun_s
        time.sleep(max(0.0, self.step_s - self.computed_s))

    def on_step_end(self, args: Any, state: Any, *_: Any, **__: Any) -> None:
        self.begun_s, self.ended_s = time.thread_time(), time.time()
        with Path("times").open("a") as file:
            print(state.global_step, self.ended_s - self.saving_s, self.computed_s, file=file)

    def on_save(self, *_: Any, **__: Any) -> None:
        self.begun_s, self.saving_s = time.thread_time(), self.saving_s + time.time() - self.ended_s


def main() -> None:
    folder, step_s, steps, save_steps = Path(sys.argv[1]), float(sys.argv[2]), int(sys.argv[3]), int(sys.argv[4])
    settings = SFTConfig(
        "out",
        max_steps=steps,
        per_device_train_batch_size=BATCH,
        learning_rate=LEARNING_RATE,
        lr_scheduler_type="constant",
        save_steps=save_steps,
        save_only_model=True,
        logging_steps=save_steps,
        use_cpu=True,
        bf16=False,
        activation_checkpointing=False,
        disable_tqdm=True,
        report_to="none",
    )
    trainer = SFTTrainer(
        AutoModelForCausalLM.from_pretrained(folder / "model", dtype="float32"),
        settings,
        train_dataset=Dataset.from_dict({"input_ids": json.loads((folder / "train.json").read_text())}),
        processing_class=AutoTokenizer.from_pretrained(folder / "model"),
        peft_config=LoraConfig(r=16, lora_alpha=32, target_modules="all-linear", fan_in_fan_out=True),
        callbacks=[Pace(step_s)],
    )
    trainer.train()
    trainer.save_model("final")


if __name__ == "__main__":
    main()
