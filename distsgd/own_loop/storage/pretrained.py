"""Describes the folder that `save_pretrained` would write, so that `distsgd fetch` can write it without the model.

texts     the content of each configuration file, by its name
keys      for each weights file, its keys and the model's name for each
tensors   the weights that checkpoints and the final model lack, if they are small: frozen or computed ones
problem   replaces all that, and says why there can be no such folder

It uses transformers and peft only if the script has imported them.
"""

import copy
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._python_dispatch import is_traceable_wrapper_subclass

from distsgd.core.elastic.packing import State
from distsgd.own_loop.script.flat_model import FlatModel, is_sharded, local, reshard
from distsgd.own_loop.storage.model_state import plain_names

MOST_FROZEN_BYTES = 64 << 20  # they are written with each checkpoint, and uploaded with the final model
Tensors = dict[str, Tensor]


def named_tensors(model: nn.Module) -> Tensors:
    """Return the parameters and persistent buffers under all their names. Unlike `state_dict`, this runs no hooks."""
    reshard(model)
    plain = plain_names(model)
    return {
        plain(f"{prefix}.{name}".lstrip(".")).replace("_checkpoint_wrapped_module.", ""): tensor
        for prefix, module in model.named_modules(remove_duplicate=False)
        for name, tensor in {**module._parameters, **module._buffers}.items()
        if tensor is not None and name not in module._non_persistent_buffers_set
    }


def described(flat: FlatModel) -> State:
    """Return {} unless a model of transformers or peft is trained. It may be inside another, as under Lightning."""
    reshard(flat.model)
    trained = {*flat.parameters}
    for module in flat.model.modules():
        if _is_a(module, "PreTrainedModel", "PeftModel") and not trained.isdisjoint(module.parameters()):
            try:
                return _described(module, flat)
            except Exception as error:  # another version of these packages must not end the training
                return {"problem": f"its files could not be described ({type(error).__name__}: {error})"}
    return {}


def _is_a(module: nn.Module, *classes: str) -> bool:
    return any(each.__name__ in classes for each in type(module).__mro__)


def _described(model: Any, flat: FlatModel) -> State:
    """The packages choose and rename empty stand-ins, so no weight is copied."""
    adapters = getattr(model, "peft_config", {})
    if getattr(model, "hf_quantizer", None) and not adapters:
        return {"problem": "it is quantized"}
    if any(each.is_prompt_learning for each in adapters.values()) and is_sharded(flat.parameters[0]):
        return {"problem": "its prompt is sharded"}
    own = named_tensors(model)
    stand_ins = {key: torch.empty(each.shape, dtype=each.dtype, device="meta") for key, each in own.items()}
    real = {stand_ins[key]: each for key, each in own.items()}
    with tempfile.TemporaryDirectory() as name, torch.no_grad():
        folder = Path(name)
        files = (_adapters if adapters else _whole_model)(model, stand_ins, folder)
        texts = {str(path.relative_to(folder)): path.read_text("utf-8") for path in folder.rglob("*.json")}
    files = {file: {key: real.get(each, each) for key, each in content.items()} for file, content in files.items()}
    return _with_names(files, texts, flat)


def _with_names(files: dict[str, Tensors], texts: dict[str, str], flat: FlatModel) -> State:
    names = {tensor: name for name, tensor in reversed(named_tensors(flat.model).items())}
    saved = {each: names.get(each, f"{file}/{key}") for file in files for key, each in files[file].items()}
    if any(is_traceable_wrapper_subclass(local(each)) for each in saved):  # torchao's quantize_ leaves no other sign
        return {"problem": "it is quantized"}
    computed = [each for each in saved if each not in names]  # such as a prompt, from the weights of its encoder
    if any(each.is_meta for each in computed):
        return {"problem": "save_pretrained converts its weights"}
    if not computed and (lost := [names[each] for each in flat.parameters if each not in saved]):
        return {"problem": f"from_pretrained would not load all its trained weights, such as {lost[0]}"}
    stored = {*flat.parameters, *(buffer for _, _, buffer in flat.buffers()), *computed}
    frozen = [each for each in saved if each not in stored]
    if any(map(is_sharded, frozen)) or sum(each.nbytes for each in frozen) > MOST_FROZEN_BYTES:
        frozen = []
    return {
        "texts": texts,
        "keys": {file: {key: saved[each] for key, each in content.items()} for file, content in files.items()},
        "tensors": {saved[each]: each.detach().to("cpu", copy=True) for each in (*computed, *frozen)},
    }


def _whole_model(model: Any, stand_ins: Tensors, folder: Path) -> dict[str, Tensors]:
    """Write the configuration, and return the content of the weights file."""
    config = copy.deepcopy(model.config)
    config.architectures = [type(model).__name__.removeprefix("FSDP")]
    config.dtype = str(model.dtype).removeprefix("torch.")
    config.to_json_file(folder / "config.json")
    if model.can_generate():
        model.generation_config.to_json_file(folder / "generation_config.json")
    own = named_tensors(model)
    ties = getattr(model, "all_tied_weights_keys", {})
    left_out = {key for key, source in ties.items() if own.get(key) is own.get(source)}
    left_out |= {*(model._keys_to_ignore_on_save or ())}
    weights = {key: each for key, each in stand_ins.items() if key not in left_out}
    if revert := getattr(sys.modules["transformers.modeling_utils"], "revert_weight_conversion", None):
        renamed = revert(model, dict(weights))
        if {*renamed.values()} == {*weights.values()}:  # fused experts stay fused, which from_pretrained reads too
            weights = renamed
    return {"model.safetensors": weights}


def _adapters(model: Any, stand_ins: Tensors, folder: Path) -> dict[str, Tensors]:
    """Write each adapter's configuration, and return the content of its weights file."""
    is_wrapped = _is_a(model, "PeftModel")  # or else transformers has added the adapter
    base = model.get_base_model() if is_wrapped else model
    prefix = "" if is_wrapped else "base_model.model."
    auto = {"base_model_class": type(base).__name__, "parent_library": type(base).__module__}
    files = {}
    for name, config in copy.deepcopy(model.peft_config).items():
        inside = Path("" if name == "default" else name)
        config.inference_mode = True
        config.base_model_name_or_path = config.base_model_name_or_path or vars(base).get("name_or_path")
        config.save_pretrained(str(folder / inside), auto_mapping_dict=None if config.task_type else auto)
        weights = sys.modules["peft"].get_peft_model_state_dict(
            model, dict(stand_ins), name, save_embedding_layers=_is_resized(base)
        )
        files[str(inside / "adapter_model.safetensors")] = {prefix + key: each for key, each in weights.items()}
    return files


def _is_resized(base: Any) -> bool:
    """Return whether the script has added tokens. Peft would ask the Hub, while all machines wait."""
    with suppress(AttributeError, OSError, ValueError):
        original = type(base.config).from_pretrained(base.name_or_path, local_files_only=True)
        return bool(base.name_or_path and original.vocab_size != base.config.vocab_size)
    return False
