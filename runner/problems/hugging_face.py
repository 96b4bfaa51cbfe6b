"""Train, save and open models of transformers and peft. This module imports neither before it meets such a model.

Hooks make such a model take and return plain tensors. Unlike a wrapper, they leave its class and its names as they are.
"""

import contextlib
import copy
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.dlpack import from_dlpack

from distsgd.core.conf.build import parameters_of
from distsgd.runner.problems import frozen, hub
from distsgd.runner.problems.losses import IGNORED, WithExtraLoss


def is_model(model: nn.Module) -> bool:
    """Return whether this is a model of transformers, with or without peft's adapters."""
    library = sys.modules.get("transformers.modeling_utils")
    return library is not None and isinstance(base_of(model), library.PreTrainedModel)


def base_of(model: Any) -> Any:
    """Return the model inside peft's wrapper, or else the model itself."""
    peft = sys.modules.get("peft")
    return model.get_base_model() if peft is not None and isinstance(model, peft.PeftModel) else model


def class_names(model: nn.Module) -> tuple[str, ...]:
    """Return the meaning of each output of a classifier, or nothing if it is no model of transformers."""
    names = base_of(model).config.id2label if is_model(model) else None
    return tuple(str(names[number]) for number in sorted(names)) if names else ()


def other_senses(model: Any) -> list[str]:
    """Return the names of the parts beside the language model, such as a vision tower. Text never reaches them."""
    if model.config.get_text_config() is model.config or model.get_output_embeddings() is None:
        return []
    used = {*model.get_decoder().parameters(), *model.get_output_embeddings().parameters()}
    names = [name for name, part in model.named_modules() if used.isdisjoint(part.parameters())]
    idle = {name for name in names if [*model.get_submodule(name).parameters()]}
    return sorted(name for name in idle if name.rpartition(".")[0] not in idle)


def unused_loss(model: nn.Module) -> float | None:
    """Return the loss that a class from outside transformers has just computed without asking its `loss_function`."""
    is_users = is_model(model) and not type(base_of(model)).__module__.startswith("transformers.")
    loss = base_of(model).loss_function.__self__.own_loss if is_users else None
    return None if loss is None else float(loss.mean())


def make_trainable(model: nn.Module) -> None:
    """Make the model return its logits. Called with `targets=` too, it may return them `WithExtraLoss`."""
    base = base_of(model)
    accepted = {*parameters_of(base.forward)}
    if getattr(getattr(model, "active_peft_config", None), "is_prompt_learning", False):
        accepted.discard("attention_mask")  # peft would lengthen it, and the experts' loss refuses that
    hooks = _Hooks(accepted, base.config.get_text_config())
    base.loss_function = hooks.no_loss
    model.register_forward_pre_hook(hooks.before, with_kwargs=True)
    model.register_forward_hook(hooks.after)
    vars(model)["takes_targets"] = True
    model.train()  # `from_pretrained` ends with eval()


class _Hooks:
    """Gets the terms that a model adds to its cross-entropy, by giving it labels and a cross-entropy of zero."""

    def __init__(self, accepted: set[str], settings: Any) -> None:
        self.accepted, self.settings = accepted, settings
        self.was_asked = False
        self.own_loss: Tensor | None = None  # some classes compute the cross-entropy themselves

    def before(self, _: nn.Module, inputs: tuple[Any, ...], options: dict[str, Any]) -> tuple[Any, dict[str, Any]]:
        self.was_asked, options, wanted = False, dict(options), dict[str, Any](use_cache=False)
        if (targets := options.pop("targets", None)) is not None and targets.dim() == 2:
            wanted["labels"] = inputs[0]
            if getattr(self.settings, "output_router_logits", False):  # padding must not count for the balance
                wanted["attention_mask"] = _without_padding(targets)
        return inputs, options | {name: value for name, value in wanted.items() if name in self.accepted}

    def no_loss(self, logits: Tensor, *_: Any, **__: Any) -> Tensor:
        self.was_asked = True
        return logits.new_zeros((), dtype=torch.promote_types(logits.dtype, torch.float32))

    def after(self, _: nn.Module, inputs: object, output: Any) -> Any:
        logits, extra = getattr(output, "logits", output), getattr(output, "loss", None)
        self.own_loss = None if extra is None or self.was_asked else extra.detach()
        return WithExtraLoss(logits, extra) if self.was_asked and extra is not None and extra.requires_grad else logits


def _without_padding(targets: Tensor) -> Tensor:
    """Return 1 for each token of a sample. A sample ends with the token that its last target predicts."""
    goes_on = (targets != IGNORED).flip(1).cummax(1).values.flip(1)
    return nn.functional.pad(goes_on[:, :-1], (1, 0), value=True).long()


def portable(model: Any, is_text: bool, merges: bool = False) -> Any:
    """Return the model in a form that `from_pretrained` restores, or None if it has no such form.

    Adapters stay apart only if the rest is known to be unchanged. A classifier has a new head and new BatchNorm
    statistics, and a user's function may have changed anything. `merges` never leaves them apart.
    """
    if not is_model(model):
        return None
    base = base_of(model)
    is_ours = getattr(base, "is_as_published", False)
    if is_ours and ((is_text and not merges) or base is model):
        return model
    with contextlib.suppress(Exception), quiet():  # some adapters cannot be merged, and a user's class may be unknown
        whole = model if base is model and not frozen.has_short_weights(model) else _merged(model)
        if is_ours or _layout(whole) == _layout(skeleton(whole.config, is_text)):
            return whole
    return None


def _merged(model: Any) -> Any:
    """Merge any adapters into a copy in float32 on the host. The GPU may have no room for one."""
    copies = {}
    for each in model.parameters():
        dtype = torch.float32 if each.dtype in frozen.SHORT else each.dtype
        copies[id(each)] = nn.Parameter(each.detach().to("cpu", dtype, copy=True), False)
    model = copy.deepcopy(model, copies)
    if base_of(model) is model:
        return model
    uses = Counter[Any](each for _, each in model.named_parameters(remove_duplicate=False))
    for layer in [each.get_base_layer() for each in model.modules() if hasattr(each, "get_base_layer")]:
        if uses[getattr(layer, "weight", None)] > 1:  # its adapter must not change the layer that it is tied to
            layer.weight, model.config.tie_word_embeddings = nn.Parameter(layer.weight.clone(), False), False
    return model.merge_and_unload()


def skeleton(settings: Any, is_text: bool) -> Any:
    """Build the model that a config.json describes, without memory."""
    with torch.device("meta"):
        return auto_class(settings, is_text).from_config(copy.deepcopy(settings), trust_remote_code=False)


def _layout(model: nn.Module) -> tuple[dict[str, type], dict[str, torch.Size]]:
    layers = {name: type(each) for name, each in model.named_modules() if not isinstance(each, nn.Dropout)}
    return layers, {name: each.shape for name, each in model.named_parameters()}


def auto_class(settings: Any, is_text: bool) -> Any:
    """Return the class of transformers that opens a model with these settings."""
    import transformers

    if not is_text:
        return transformers.AutoModelForImageClassification
    known = transformers.MODEL_FOR_CAUSAL_LM_MAPPING  # a model may be saved with only the settings of its text part
    is_causal = type(settings) in known and type(settings.get_text_config()) in known
    has_eyes = type(settings) in transformers.MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING
    return transformers.AutoModelForImageTextToText if has_eyes and not is_causal else transformers.AutoModelForCausalLM


def save(model: Any, folder: Path) -> None:
    """Write a `portable` model."""
    options = {} if base_of(model) is model else {"save_embedding_layers": False}  # peft's default asks the hub
    with quiet():
        model.save_pretrained(folder, state_dict=_apart(model.state_dict()), **options)
    mode = folder.stat().st_mode & 0o666  # follows the umask; safetensors writes private files
    for path in folder.glob("*.safetensors"):
        path.chmod(mode)


def _apart(state: dict[str, Tensor]) -> dict[str, Tensor]:
    """Give each tensor a storage of its own, without a copy. transformers would copy all views of the flat vector."""
    return {name: from_dlpack(tensor.contiguous()) for name, tensor in state.items()}


def load(folder: Path, is_text: bool) -> nn.Module:
    """Open a folder that `save` has written, in float32."""
    from transformers import AutoConfig

    name, revision = hub.base_of(folder) or (folder, None)
    with quiet():
        kind = auto_class(AutoConfig.from_pretrained(name, revision=revision), is_text)
        model: nn.Module = kind.from_pretrained(str(folder), dtype=torch.float32)
    return model


@contextlib.contextmanager
def quiet() -> Iterator[None]:
    """Hide the progress bars of transformers, and its table of new weights."""
    from transformers.utils import logging

    library: Any = logging
    verbosity, has_bars = library.get_verbosity(), library.is_progress_bar_enabled()
    library.set_verbosity_error()
    library.disable_progress_bar()
    try:
        yield
    finally:
        library.set_verbosity(verbosity)
        if has_bars:
            library.enable_progress_bar()
