"""Trainer or TRL with a language model, whose loss is divided by the tokens of the whole step."""

from pathlib import Path

import sentences
import torch
import transformers
from sentences import OPTIONS

settings = {
    "per_device_train_batch_size": sentences.BATCH,
    "gradient_accumulation_steps": sentences.ACCUMULATION,
    "num_train_epochs": sentences.EPOCHS,
    "max_steps": sentences.STEPS or -1,
    "max_grad_norm": 3 * sentences.CLIP,
    "use_cpu": True,
    "report_to": [],
    "save_steps": 10,
    "logging_steps": OPTIONS.get("logging_steps", 1),
    "disable_tqdm": True,
}
sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
config = transformers.LlamaConfig(vocab_size=16, initializer_range=0.3, **sizes)
model = transformers.LlamaForCausalLM(config)
model.model.register_forward_pre_hook(sentences.note_batch, with_kwargs=True)
model = sentences.Net() if OPTIONS.get("own_model") else model
optimizers = sentences.optimizer_of(model), None
if OPTIONS.get("trl"):
    import datasets
    import tokenizers
    import trl

    words = tokenizers.Tokenizer(tokenizers.models.WordLevel({str(each): each for each in range(16)}, "0"))
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=words, pad_token="0", eos_token="2")
    parts = {"processing_class": tokenizer, "optimizers": optimizers}
if OPTIONS.get("grpo"):

    def reward(prompts, completions, **_):
        with Path("groups").open("a") as file:
            print(prompts, file=file)
        return [float(len(each)) for each in completions]

    data = datasets.Dataset.from_dict({"prompt": [str(3 + each) for each in range(len(sentences.DATA))]})
    arguments = trl.GRPOConfig("out", bf16=False, num_generations=4, max_completion_length=4, **settings)
    trainer = trl.GRPOTrainer(model, reward, arguments, train_dataset=data, **parts)
elif OPTIONS.get("trl"):
    data = datasets.Dataset.from_dict({"input_ids": [each[each >= 0].tolist() for each in sentences.LABELS]})
    arguments = trl.SFTConfig("out", bf16=False, **settings)
    trainer = trl.SFTTrainer(model, arguments, train_dataset=data, **parts)
else:
    arguments = transformers.TrainingArguments("out", **settings)
    trainer = transformers.Trainer(model, arguments, train_dataset=sentences.DATA, optimizers=optimizers)
if sentences.STEPS:
    trainer._get_train_sampler = lambda *_: sentences.Endless()
trainer.train()
sentences.save_result(model, step=trainer.state.global_step, last_loss=trainer.state.log_history[-2]["loss"])
if OPTIONS.get("logs"):
    names = "loss", "entropy", "mean_token_accuracy", "num_tokens"
    *logs, last = trainer.state.log_history
    logs = [{name: float(each[name]) for name in names} for each in logs]
    torch.save([*logs, {"train_loss": last["train_loss"]}], "logs.pt")
