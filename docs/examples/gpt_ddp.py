"""Trains a small GPT on the bytes of a text file, with plain DDP. gpt_diloco.py is the same with SparseLoCo.

    torchrun --nproc-per-node=2 gpt_ddp.py input.txt out

Run the same command again to resume from the last checkpoint.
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


def save_checkpoint(step: int) -> None:
    """Save one file per rank. The folder gets its name only when all files are complete."""
    folder = out / f"unfinished-{step}"
    folder.mkdir(exist_ok=True)
    state = {"model": model.state_dict(), "optimizer": optimizer.state_dict(), "sampler": sampler.get_state()}
    torch.save(state | {"step": step}, folder / f"rank{rank}.pt")
    dist.barrier()
    if rank == 0:
        folder.rename(out / f"checkpoint-{step:06}")


def resume() -> int:
    """Load the last checkpoint, if there is one, and return its step."""
    if not (folder := max(out.glob("checkpoint-*"), default=None)):
        return 0
    state = torch.load(folder / f"rank{rank}.pt", map_location="cpu")
    model.load_state_dict(state["model"])
    optimizer.load_state_dict(state["optimizer"])
    sampler.set_state(state["sampler"])
    return state["step"]


device = "cuda" if torch.cuda.is_available() else "cpu"
if device == "cuda":
    torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
dist.init_process_group("nccl" if device == "cuda" else "gloo")
rank = dist.get_rank()

text_file, out = map(Path, sys.argv[1:])
out.mkdir(parents=True, exist_ok=True)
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

for step in range(resume() + 1, STEPS + 1):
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
        save_checkpoint(step)
        evaluate(f"step {step}")

evaluate("final model")
if rank == 0:
    torch.save(model.state_dict(), out / "final.pt")
dist.destroy_process_group()
