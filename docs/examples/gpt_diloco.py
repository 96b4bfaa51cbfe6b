"""Trains a small GPT on the bytes of a text file, with SparseLoCo, a DiLoCo with sparse messages.

    torchrun --nproc-per-node=2 gpt_diloco.py input.txt out

Run the same command again to resume from the last checkpoint. gpt_ddp.py is the same script with plain DDP.
"""

import math
import os
import sys
from contextlib import nullcontext
from pathlib import Path

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel

import distsgd

STEPS, SAVE_EVERY, WARMUP, LR = 200, 20, 5, 3e-3
BATCH, ACCUMULATE, CONTEXT, WIDTH = 8, 2, 32, 64


class GPT(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.tokens, self.positions = nn.Embedding(256, WIDTH), nn.Parameter(torch.zeros(CONTEXT, WIDTH))
        self.blocks = nn.ModuleList(
            nn.TransformerEncoderLayer(WIDTH, 4, 4 * WIDTH, 0.0, "gelu", batch_first=True, norm_first=True)
            for _ in range(2)
        )
        self.norm, self.head = nn.LayerNorm(WIDTH), nn.Linear(WIDTH, 256, bias=False)
        self.tokens.weight = self.head.weight

    def forward(self, text: Tensor) -> Tensor:
        """Return the loss of predicting each next byte."""
        x = self.tokens(text[:, :-1]) + self.positions
        mask = nn.Transformer.generate_square_subsequent_mask(CONTEXT, x.device)
        for block in self.blocks:
            x = block(x, mask, is_causal=True)
        return nn.functional.cross_entropy(self.head(self.norm(x)).flatten(0, 1), text[:, 1:].flatten())


@torch.no_grad()
def evaluate(label: str) -> None:
    if rank == 0:
        print(f"{label}: validation loss {model(validation.to(device)).item()}", flush=True)


device = "cuda" if torch.cuda.is_available() else "cpu"
if device == "cuda":
    torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
dist.init_process_group("nccl" if device == "cuda" else "gloo")
rank = dist.get_rank()

text_file, out = map(Path, sys.argv[1:])
rows = torch.tensor(list(text_file.read_bytes())).unfold(0, CONTEXT + 1, CONTEXT)
training, validation = rows[:-64], rows[-64:]
sampler = torch.Generator().manual_seed(rank)

torch.manual_seed(0)
model = GPT().to(device)
ddp = DistributedDataParallel(model)
groups = [
    {"params": [each for each in model.parameters() if each.dim() >= 2], "weight_decay": 0.1},
    {"params": [each for each in model.parameters() if each.dim() < 2], "weight_decay": 0.0},
]
optimizer = torch.optim.AdamW(groups, lr=LR, betas=(0.9, 0.95))
optimizer = distsgd.DistributedOptimizer(optimizer, model, "sparseloco")
optimizer.load(out, sampler)  # does nothing in the first run

for done in optimizer.steps(STEPS):
    step = done + 1
    for group in optimizer.param_groups:
        group["lr"] = LR * min(step / WARMUP, 0.55 + 0.45 * math.cos(math.pi * step / STEPS))
    for part in range(1, ACCUMULATE + 1):
        batch = training[torch.randint(len(training), (BATCH,), generator=sampler)].to(device)
        with ddp.no_sync() if part < ACCUMULATE else nullcontext():
            loss = ddp(batch) / ACCUMULATE
            loss.backward()
    nn.utils.clip_grad_norm_(model.parameters(), 1.0)
    optimizer.step()
    optimizer.zero_grad()
    if step % SAVE_EVERY == 0:
        optimizer.save(out, sampler)  # out/model.pt is the average of all models
        with optimizer.averaged():
            evaluate(f"step {step}")

optimizer.finish()  # now every rank has the average of all models
evaluate("final model")
if rank == 0:
    torch.save(model.state_dict(), out / "final.pt")
dist.destroy_process_group()
