"""Trainer as on GPUs: under DataParallel, whose replicas run in turn on the CPU, or with class weights in bfloat16."""

import importlib
import sys

import torch
from transformers import LlamaConfig, LlamaForCausalLM, Trainer, TrainingArguments, set_seed

GPUS = 4
scattering = importlib.import_module("torch.nn.parallel.scatter_gather")


class Chunks:
    @staticmethod
    def apply(gpus, _, dimension, tensor):
        return tensor.chunk(len(gpus), dimension)


def in_turn(self, **inputs):
    _, parts = scattering.scatter_kwargs((), inputs, [*range(GPUS)])
    return {"loss": torch.stack([self.module(**each)["loss"].reshape(()) for each in parts])}


class Classifier(torch.nn.Linear):
    def forward(self, points, labels):
        scores = super().forward(points).float()
        return {"loss": torch.nn.functional.cross_entropy(scores, labels, torch.tensor([1.0, 6.0]))}


set_seed(0)
settings = {"max_steps": 10, "optim": "sgd", "learning_rate": 0.1, "save_strategy": "no", "report_to": "none"}
if sys.argv[1] == "DataParallel":
    scattering.Scatter = Chunks
    torch.nn.DataParallel.forward = in_turn
    arguments = TrainingArguments("out", per_device_train_batch_size=3, max_grad_norm=0, **settings)
    arguments._n_gpu = GPUS
    rows = torch.randint(64, (128, 12))
    data = [{"input_ids": row, "labels": row.masked_fill(torch.arange(12) < row[0] % 5, -100)} for row in rows]
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    model = LlamaForCausalLM(LlamaConfig(vocab_size=64, use_cache=False, **sizes))
else:
    arguments = TrainingArguments("out", per_device_train_batch_size=12, use_cpu=True, bf16=True, **settings)
    data = [{"points": row, "labels": int(row[0] > 0)} for row in torch.randn(128, 4)]
    model = Classifier(4, 2)
    torch.nn.init.zeros_(model.weight)  # so all samples have nearly one loss
    torch.nn.init.zeros_(model.bias)
Trainer(model, arguments, train_dataset=data).train()
torch.save(model.state_dict(), "result.pt")
