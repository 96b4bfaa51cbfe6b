"""Trainer with a random frozen layer that no seed precedes, and with a trained weight outside its model."""

import torch
from task import Data, save_result
from transformers import Trainer, TrainingArguments

SCALE = torch.nn.Parameter(torch.ones(()))


class Net(torch.nn.Sequential):
    def forward(self, x, labels):
        return {"loss": (SCALE * super().forward(x) - labels).square().mean()}


model = Net(torch.nn.Linear(8, 8), torch.nn.Linear(8, 8).requires_grad_(False))
optimizer = torch.optim.SGD([*model[0].parameters(), SCALE], 0.1)
arguments = TrainingArguments("out", max_steps=8, use_cpu=True, report_to="none", disable_tqdm=True)
Trainer(model, arguments, train_dataset=Data(), optimizers=(optimizer, None)).train()
save_result(model, scale=SCALE.detach())
