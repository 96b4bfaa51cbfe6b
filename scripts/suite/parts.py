"""What a training consists of, and the models, optimizers and losses that several share."""

from collections.abc import Callable
from itertools import pairwise
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.optim import Optimizer

from suite.data import Batch, images, letters, tokens

PYTHIA = "EleutherAI/pythia-14m"


class Training(NamedTuple):
    name: str
    about: str
    workers: int
    steps: int
    batch: int  # samples of one worker
    held_out: int  # samples
    model: Callable[[], nn.Module]
    loss: Callable[[Any, Batch], Tensor]
    optimizers: Callable[[nn.Module, float], list[Optimizer]]
    first_lr: float  # where the search for one machine's best rate begins
    fixed_lr: float | None = None  # in place of the best


def mlp(*widths: int, activation: type[nn.Module] = nn.GELU) -> nn.Sequential:
    layers = [layer for a, b in pairwise(widths) for layer in (nn.Linear(a, b), activation())]
    return nn.Sequential(*layers[:-1])


def with_lora(kind: str, name: str, rank: int, targets: list[str]) -> nn.Module:
    """Load a pretrained model with the class `kind` of transformers, and add adapters."""
    import peft  # these two take seconds to import
    import transformers

    transformers.logging.set_verbosity_error()  # type: ignore[no-untyped-call]
    transformers.logging.disable_progress_bar()  # type: ignore[no-untyped-call]
    model = getattr(transformers, kind).from_pretrained(name, dtype=torch.float32)
    config = peft.LoraConfig(r=rank, lora_alpha=2 * rank, target_modules=targets)
    return peft.inject_adapter_in_model(config, model)


def pythia_with_lora(rank: int, targets: list[str]) -> nn.Module:
    return with_lora("AutoModelForCausalLM", PYTHIA, rank, targets)


def adamw(model: nn.Module, lr: float) -> list[Optimizer]:
    return [torch.optim.AdamW([each for each in model.parameters() if each.requires_grad], lr, fused=True)]


def sgd(model: nn.Module, lr: float) -> list[Optimizer]:
    return [torch.optim.SGD(model.parameters(), lr, momentum=0.9, weight_decay=5e-4, fused=True)]


def muon(model: nn.Module, lr: float) -> list[Optimizer]:
    """Muon takes the matrices between the first and the last layer, and AdamW the rest."""
    tables = {each.weight for each in model.modules() if isinstance(each, nn.Embedding)}
    matrices = [each for each in model.parameters() if each.ndim == 2 and each not in tables]
    inner = matrices if tables else matrices[1:-1]
    others = [each for each in model.parameters() if each not in {*inner}]
    return [torch.optim.Muon(inner, lr, adjust_lr_fn="match_rms_adamw"), torch.optim.AdamW(others, lr, fused=True)]


def next_letter(model: nn.Module, batch: Batch) -> Tensor:
    text = letters(33)
    rows = text[batch.rows(len(text))]
    return nn.functional.cross_entropy(model(rows[:, :-1]).flatten(0, 1), rows[:, 1:].flatten())


def next_token(model: Any, batch: Batch) -> Tensor:
    text = tokens(PYTHIA, 33)
    rows = text[batch.rows(len(text))]
    logits = model(rows[:, :-1], use_cache=False).logits
    return nn.functional.cross_entropy(logits.flatten(0, 1), rows[:, 1:].flatten())


def classified(model: nn.Module, batch: Batch) -> Tensor:
    pixels, labels = images()
    rows = batch.rows(len(labels))
    return nn.functional.cross_entropy(model(3 * pixels[rows] - 1), labels[rows])
