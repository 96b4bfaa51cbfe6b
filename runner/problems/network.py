"""Build the model that a configuration names, and check that it fits the data. It may be any `torch.nn.Module`."""

import json
import math
import re
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.nn.attention import SDPBackend, sdpa_kernel
from torch.nn.parameter import is_lazy
from torch.overrides import TorchFunctionMode

from distsgd.core.conf.build import build, locate, parameters_of
from distsgd.core.torch_shortcuts import runs_again
from distsgd.models import PRETRAINED
from distsgd.models.layers import Dropout, set_dropout_generator
from distsgd.runner.errors import ConfigError, require
from distsgd.runner.problems import autograd_graph, hugging_face, modes
from distsgd.runner.problems.frozen import has_short_weights, keep_short
from distsgd.runner.problems.losses import IGNORED, WithExtraLoss, cross_entropy_in_float32
from distsgd.runner.problems.outputs import Outputs, described, logits_of, tensors_in
from distsgd.runner.problems.own_loss import OwnLoss
from distsgd.runner.problems.problem import set_buffers
from distsgd.runner.problems.randomness import kept_generators, seed_generators, states_of_generators
from distsgd.runner.problems.users_errors import one_line, refusing

Setting = tuple[str, str]  # the key and the value that chose the model, for errors
Batch = tuple[Tensor, Tensor]
SCORED = 32  # tokens whose loss is computed; the softmax of all could take gigabytes
RESHAPING = re.compile("View|Reshape|Squeeze|Unsqueeze|Transpose|Permute|Select|Slice|Clone|ToCopy|Alias")


@dataclass(frozen=True)
class Examples:
    """Real samples to try a model on. Those with the same `key` are the same."""

    key: str
    shape: tuple[int, ...]
    classes: int
    is_standardised: bool
    train: Batch = field(compare=False)  # two samples, because BatchNorm cannot train on one
    test: Batch = field(compare=False)
    tokens: tuple[Tensor, Tensor] | None = field(compare=False)  # both inputs unchanged, if they may be token numbers
    loss: str = "null"  # the node `problem.loss`, as JSON

    def as_tokens(self) -> Examples:
        assert self.tokens is not None
        train, test = ((rows, each[1]) for rows, each in zip(self.tokens, (self.train, self.test), strict=True))
        return replace(self, train=train, test=test, is_standardised=False)


class Trial(NamedTuple):
    """The results of running a model on real samples."""

    parameter_bytes: int
    changed_attribute: str | None  # a plain attribute, such as a counter, that changes during training
    trained_bytes: int = 0  # of the parameters that are not frozen; only these are copied and sent
    corrections: tuple[str, ...] = ()  # those of `corrections.OF_MODEL` that apply with any launcher
    recomputes_draws: bool = False  # it draws random numbers, and its backward pass repeats a forward pass
    class_names: tuple[str, ...] = ()  # what a classifier of transformers calls its outputs
    needs_two_samples: bool = False  # only known if the run trains on one sample at a time
    has_statistics: bool = False  # training changes its buffers, so they differ between workers
    has_accumulation_hooks: bool = False
    sets_modes: bool = False  # its own `train()` leaves a layer in eval(), which changes the output


def make_network(node: Mapping[str, Any], shape: tuple[int, ...], classes: int, seed: int) -> nn.Module:
    """Build the model of a `model` node. Its initial parameters and dropout masks depend only on the seed."""
    model = plain_network(node, shape, classes, seed)
    if hugging_face.is_model(model):
        hugging_face.make_trainable(model)
        for name in hugging_face.other_senses(base := hugging_face.base_of(model)) if len(shape) == 1 else ():
            base.get_submodule(name).requires_grad_(False)
    if has_short_weights(model):
        keep_short(model, lambda: _probe(model, shape))
    modes.begin_training(model)
    return model


def _probe(model: nn.Module, shape: tuple[int, ...]) -> None:
    """Run the model without changing it."""
    with modes.evaluating(model), kept_generators(), torch.no_grad():
        model(blank(1, shape))


def plain_network(node: Mapping[str, Any], shape: tuple[int, ...], classes: int, seed: int) -> nn.Module:
    """Build the model as its class or function returns it."""
    target, setting = locate(node.get("_target_"), "model"), ("model._target_", node["_target_"])
    if isinstance(target, nn.Module):
        raise ConfigError(*setting, "is a model instance, which cannot be seeded", "name its class or a function")
    with kept_generators():
        attempts = _argument_sets(target, node, shape, classes)
        for arguments in attempts:
            seed_generators(seed, "initial parameters")
            try:
                model = build(node, "model", **arguments)
                break
            except ConfigError as error:
                if arguments is attempts[-1] or "unexpected keyword argument" not in str(error.__cause__):
                    raise
            except Exception as error:  # a user's code can raise anything
                raise ConfigError(*setting, one_line(error)) from error
        if not isinstance(model, nn.Module):
            raise ConfigError(*setting, f"returns a {type(model).__name__}, not a torch.nn.Module")
        if any(map(is_lazy, model.parameters())):  # lazy layers draw their weights in the first forward pass
            with modes.evaluating(model):
                _forward(model, (blank(1, shape), blank(1, shape)), setting, "the dataset")
    return model


def _argument_sets(target: Any, node: Mapping[str, Any], shape: tuple[int, ...], classes: int) -> list[dict[str, Any]]:
    """Return the arguments to try, in order. With **kwargs, as in torchvision, only a call shows which ones fit."""
    known = {"shape": shape, "classes": classes, "num_classes": classes}
    parameters = parameters_of(target)
    has_kwargs = any(each.kind is each.VAR_KEYWORD for each in parameters.values())
    subsets = [[*known], ["shape", "classes"], ["num_classes"], []] if has_kwargs else [[*parameters]]
    return [{name: known[name] for name in names if name in known and name not in node} for names in subsets]


def try_network(
    node: Mapping[str, Any], examples: Examples, chosen: tuple[Setting, Setting], one_at_a_time: bool = False
) -> Trial:
    """Run the model on real samples, and refuse it if it cannot train on them. The result is cached.

    `chosen` names the model and the dataset in messages: (("model", "lenet"), ("dataset", "digits")).
    """
    return _trial(json.dumps(node), examples, *chosen, one_at_a_time)


def _needs_two_samples(model: nn.Module, inputs: Tensor) -> bool:
    """Return whether a BatchNorm layer would get only one value per channel from a batch of one sample."""
    try:
        with torch.no_grad():
            model.train()(inputs[:1])
    except Exception as error:  # a user's code can raise anything; the run reports other errors
        return "more than 1 value per channel" in str(error)
    return False


class Profile(NamedTuple):
    """What decides how a model can be sped up on a GPU."""

    flops: int  # per sample. A backward pass counts as two forward passes, as is usual for MFU
    has_dropout: bool
    takes_channels_last: bool  # it has convolutions, and does not `view` their output
    takes_bfloat16: bool
    tensors: int  # of parameters. A pass has a few kernels for each


@lru_cache(maxsize=16)
def profile(frozen: str, shape: tuple[int, ...], classes: int, takes_tokens: bool = False) -> Profile:
    """Run the model of a JSON node on blank samples. It must have passed `try_network`."""
    from torch.utils.flop_counter import FlopCounterMode

    node = json.loads(frozen)
    model = make_network(node, shape, classes, seed=0).eval()
    shape = shape[:1] if takes_tokens else shape
    # Under no_grad, torch's transformer takes a path that is not counted. So we only drop the activations.
    dropping = torch.autograd.graph.saved_tensors_hooks(lambda _: None, lambda packed: packed)
    with kept_generators(), sdpa_kernel(SDPBackend.MATH), dropping, FlopCounterMode(display=False) as counter:
        model(blank(1, shape))
    is_ours = node["_target_"].startswith("distsgd.models.")
    has_convolutions = len(shape) == 3 and any(isinstance(layer, nn.Conv2d) for layer in model.modules())

    def survives(inputs: Tensor, autocast: bool) -> bool:
        try:
            with kept_generators(), torch.no_grad(), torch.autocast("cpu", torch.bfloat16, enabled=autocast):
                model(inputs)
        except Exception:  # a user's code can raise anything
            return False
        return True

    return Profile(
        flops=3 * counter.get_total_flops(),
        has_dropout=bool(_dropouts(model)),
        takes_channels_last=has_convolutions and survives(blank(2, shape).to(memory_format=torch.channels_last), False),
        takes_bfloat16=is_ours or survives(blank(1, shape), True),
        tensors=len([*model.parameters()]),
    )


def _dropouts(model: nn.Module) -> list[nn.Module]:
    return [layer for layer in model.modules() if isinstance(layer, nn.Dropout | Dropout) and layer.p]


@lru_cache(maxsize=16)
def _trial(frozen: str, examples: Examples, setting: Setting, dataset: Setting, one_at_a_time: bool) -> Trial:
    node, shape = json.loads(frozen), examples.shape
    model = make_network(node, shape, examples.classes, seed=0)
    set_dropout_generator(model, torch.Generator())
    draws, changed, recomputes = False, None, False
    buffers = {name: buffer.clone() for name, buffer in model.named_buffers() if buffer.is_floating_point()}
    applies = {"complex_numbers": any(each.is_complex() for each in (*model.parameters(), *model.buffers()))}
    memory = {parameter: parameter.detach() for parameter in model.parameters() if parameter.requires_grad}
    has_values = node.get("has_weights", True)  # a dry run may lack them
    with kept_generators():
        if examples.tokens and _looks_up(model.eval(), examples.tokens[0]):
            examples, applies["token_rows"] = examples.as_tokens(), True
        _checked_loss(model.eval(), examples, setting, dataset)
        if own := _own_loss(examples):
            with torch.no_grad():
                outputs = _forward(model, examples.train, setting, "=".join(dataset))
            own.check(outputs, examples.train[1], [*memory])
        if node["_target_"] == PRETRAINED and len(shape) == 1:
            problem, remedy = "lets each token see those after it, so it would learn nothing", "choose another model"
            require(_is_causal(model, min(shape[0], 8)), "model.name", node["name"], problem, remedy)
        if not node["_target_"].startswith("distsgd.models."):  # a user's model may behave differently in training
            state, before = torch.get_rng_state(), _plain_attributes(model)
            loss, applies["extra_loss"] = _checked_loss(model.train(), examples, setting, dataset)
            problem = f"has the loss {float(loss.detach())} on its first batch of {'='.join(dataset)}"
            require(loss.isfinite() or not has_values, *setting, problem, "look for a log or a division of 0")
            draws = not torch.equal(state, torch.get_rng_state())
            changed = next((name for name, now in _plain_attributes(model).items() if before.get(name) != now), None)
            for name, parameter in model.named_parameters():
                is_kept = not parameter.requires_grad or parameter in memory
                remedy = "create it once in __init__, or freeze it"
                require(is_kept, *setting, f"its forward pass makes a new parameter {name}", remedy)
                problem, remedy = f"its parameter {name} is complex", "store it with torch.view_as_real"
                require(not (parameter.requires_grad and parameter.is_complex()), *setting, problem, remedy)
            recomputes, applies["recomputed_dropout"] = _try_backward(model, loss, setting, has_values)
        has_dropout = any(isinstance(each, nn.Dropout | Dropout) for each in model.modules())
        has_state = bool(draws or [*model.buffers()] or has_dropout)
        needs_two = one_at_a_time and has_state and _needs_two_samples(model, examples.train[0])
        has_statistics = _has_statistics(model, buffers)
        sets_modes, applies["eval_mode"] = modes.what_matters(model, lambda: _output(model, examples.train))
    size, trained = (sum(parameter.nbytes for parameter in each) for each in (model.parameters(), memory))
    corrections = tuple(name for name in applies if applies[name])
    names = hugging_face.class_names(model) if len(shape) > 1 else ()
    found = size, changed, trained, corrections, draws and recomputes, names, needs_two
    return Trial(*found, has_statistics, any(map(autograd_graph.accumulation_hooks, memory)), sets_modes)


def _output(model: nn.Module, batch: Batch) -> object:
    """Return a value that tells whether a forward pass has computed or drawn something else."""
    seed_generators(0, "trial")
    set_dropout_generator(model, torch.default_generator)
    buffers = {name: buffer.clone() for name, buffer in model.named_buffers()}
    try:
        output = _forward(model, batch, ("", ""), "")
    except ConfigError:
        return None
    finally:
        set_buffers(model, buffers)
    return repr(float(logits_of(output).detach().double().square().sum())), states_of_generators()


def _own_loss(examples: Examples) -> OwnLoss | None:
    node = json.loads(examples.loss)
    return OwnLoss(node) if node else None


def _has_statistics(model: nn.Module, before: Mapping[str, Tensor]) -> bool:
    """Look at the layers too, because a built-in model has not trained in its trial."""
    now = dict(model.named_buffers())
    has_changed = any(name in now and not torch.equal(buffer, now[name]) for name, buffer in before.items())
    return has_changed or any(getattr(layer, "running_mean", None) is not None for layer in model.modules())


class _Lookups(TorchFunctionMode):
    """Notes the indices with which a model looks up a table, if it has one for each value of its input."""

    FUNCTIONS = ("embedding", "embedding_bag", "one_hot", "__getitem__", "index_select")

    def __init__(self, values: int) -> None:
        self.values = values
        self.seen: list[Any] = []

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name = getattr(function, "__name__", "")
        for each in args[name in self.FUNCTIONS[3:] :] if name in self.FUNCTIONS else ():
            is_index = isinstance(each, Tensor) and each.dtype in (torch.int32, torch.int64)
            if is_index and (name.startswith("embedding") or each.numel() == self.values):
                self.seen.append(each.tolist())
        return function(*args, **kwargs or {})


@torch.no_grad()
def _looks_up(model: nn.Module, rows: Tensor) -> bool:
    """Return whether the values of these rows are looked up in a table. One of positions gets the same for any rows."""

    def looked_up(inputs: Tensor) -> list[Any]:
        lookups = _Lookups(inputs.numel())
        with lookups, suppress(Exception):  # the trial reports a failure
            model(inputs)
        return lookups.seen

    return looked_up(rows) != looked_up((rows == 0).long())


@torch.no_grad()
def _is_causal(model: nn.Module, length: int) -> bool:
    tokens = torch.arange(length).repeat(2, 1)
    tokens[1, length // 2 :] += 1
    one, other = model(tokens)[:, : length // 2]
    return bool((one - other).norm() <= 1e-3 * (one - one.mean(-1, keepdim=True)).norm()) or not one.isfinite().all()


def _try_backward(model: nn.Module, loss: Tensor, setting: Setting, has_values: bool) -> tuple[bool, bool]:
    """Return whether the backward pass repeats a forward pass, and whether that includes a dropout layer."""
    repeated: list[nn.Module] = []
    for layer in _dropouts(model):
        layer.register_forward_pre_hook(lambda layer, _: repeated.append(layer))
    with refusing(*setting, "fails in its backward pass", "look for a tensor that it changes in place or detaches"):
        recomputes = runs_again(lambda: _check_gradients(model, loss, setting, has_values))
    problem = "recomputes distsgd's own Dropout layer, which would draw other masks than in the forward pass"
    require(not any(isinstance(layer, Dropout) for layer in repeated), *setting, problem, "use torch.nn.Dropout")
    return recomputes, bool(repeated)


def _plain_attributes(model: nn.Module) -> dict[str, float]:
    """Return the numeric attributes of all layers, and the lengths of their containers."""
    return {
        f"{layer}.{name}".lstrip("."): value if isinstance(value, int | float) else len(value)
        for layer, module in model.named_modules()
        for name, value in vars(module).items()
        if name != "training" and isinstance(value, int | float | list | dict | set | deque)
    }


def blank(count: int, shape: tuple[int, ...]) -> Tensor:
    """Return a batch of black images, or of the token 0."""
    return torch.zeros(count, *shape, dtype=torch.int64 if len(shape) == 1 else None)


def samples(shape: tuple[int, ...]) -> str:
    """Describe samples of this shape in a message."""
    return f"text of {shape[0]} tokens" if len(shape) == 1 else f"images of shape {shape}"


def _forward(model: nn.Module, batch: Batch, setting: Setting, dataset: str, is_standardised: bool = False) -> Any:
    """Return the model's output for a batch."""
    inputs, labels = batch[0].clone(), batch[1]  # a model may change its input
    try:
        with torch.set_grad_enabled(model.training):
            return model(inputs, targets=labels) if getattr(model, "takes_targets", False) else model(inputs)
    except Exception as error:  # a user's code can raise anything
        problem = f"fails on {samples(tuple(inputs.shape[1:]))} from {dataset} ({one_line(error)})"
        remedy = "choose another model or dataset"
        if channels := re.search(r"to have (\d+) channels, but got (\d+)", str(error)):  # from torch's convolutions
            grey = " (grey)" if channels[2] == "1" else ""
            problem = f"needs images with {channels[1]} channels, but those of {dataset} have {channels[2]}{grey}"
        elif inputs.shape[2:] == (1, 1):
            remedy = "rows of a table arrive as (B, F, 1, 1), so begin with nn.Flatten()"
        tables = [layer for layer in model.modules() if isinstance(layer, nn.Embedding | nn.EmbeddingBag)]
        if is_standardised and (tables or re.search("one_hot|[Cc]lass values|ind(ex|ices)", str(error))):
            remedy = "InMemory standardises the values. To keep token numbers, pass it mean=[0], std=[1], white=1, "
            remedy += "and begin the model with rows.flatten(1).long()"
        elif tables and isinstance(error, IndexError):
            remedy = "give the embedding a row for every token number"
        raise ConfigError(*setting, problem, remedy) from error


def _checked_loss(model: nn.Module, examples: Examples, setting: Setting, dataset: Setting) -> tuple[Tensor, bool]:
    """Return the loss of the training or the test samples, and whether the model adds terms to it."""
    (inputs, labels), mode = (examples.train, "training") if model.training else (examples.test, "evaluation")
    output = _forward(model, (inputs, labels), setting, "=".join(dataset), examples.is_standardised)
    outputs, extra = output if isinstance(output, WithExtraLoss) else (output, None)
    logits, own = logits_of(outputs), _own_loss(examples)
    if own and labels.is_floating_point():  # only the loss knows which outputs it needs
        problem = f"returns a {type(logits).__name__} in {mode}"
        require(isinstance(logits, Tensor), *setting, problem, "return a tensor, or a tuple or dict of them")
    else:
        _check_logits(logits, labels, examples, setting, dataset, mode)
        if logits is not outputs:
            _check_features(outputs, examples.classes, setting, mode, own is not None)
    _check_own_loss(model, logits, inputs, setting)
    if own:
        trained = [each for each in model.parameters() if each.requires_grad]
        shapes = f"outputs {described(outputs)} and targets {tuple(labels.shape)}"
        with refusing("problem.loss", own.name, f"fails on {shapes}"):
            loss = own(outputs, labels, trained)
    else:
        scored = (labels.flatten() != IGNORED).nonzero()[-SCORED:, 0]
        some = logits.flatten(0, -2)[scored]
        if last := _squashing(logits, some):
            problem = f"ends in a {last} in {mode}, but the loss takes logits and applies a softmax itself"
            raise ConfigError(*setting, problem, f"remove the {last}")
        loss = cross_entropy_in_float32(some, labels.flatten()[scored], reduction="sum")
    return (loss, False) if extra is None else (loss + extra, True)


def _check_logits(
    logits: Any, labels: Tensor, examples: Examples, setting: Setting, dataset: Setting, mode: str
) -> None:
    problem = f"gives labels of the shape {tuple(labels.shape)} and the type {labels.dtype}"
    is_usable = labels.dtype == torch.int64 and labels.dim() == (2 if len(examples.shape) == 1 else 1)
    require(is_usable, *dataset, problem, "give each sample, or each token of a text, one int64 label")
    expected = (*labels.shape, examples.classes)
    remedy = f"it must return logits of shape {expected}"
    if not isinstance(logits, Tensor) or logits.shape[:-1] != expected[:-1]:
        found = f"the shape {tuple(logits.shape)}" if isinstance(logits, Tensor) else f"a {type(logits).__name__}"
        raise ConfigError(*setting, f"returns {found} for a batch of {len(labels)} in {mode}", remedy)
    if logits.shape[-1] < examples.classes:
        problem = f"has {logits.shape[-1]} outputs, but {'='.join(dataset)} has {examples.classes} classes"
        raise ConfigError(*setting, problem, remedy)


def _check_features(outputs: Outputs, classes: int, setting: Setting, mode: str, has_own_loss: bool) -> None:
    """Refuse several outputs if features would be taken for the logits, or a term of the loss would be left out."""
    logits, problem = logits_of(outputs), f"returns a {type(outputs).__name__} of {described(outputs)} in {mode}"
    remedy = f'return the logits of the {classes} classes first, or under the key "logits"'
    require(logits.shape[-1] == classes, *setting, problem, remedy)
    trained = [each for each in tensors_in(outputs) if each.requires_grad and each.shape in ((), logits.shape)]
    problem += ", but the cross-entropy would leave out further logits, and terms of the loss"
    require(has_own_loss or len(trained) < 2, *setting, problem, "add them up in a function: problem.loss=mine:loss")


def _squashing(logits: Tensor, some: Tensor) -> str | None:
    """Name the function that has turned the model's outputs into probabilities. `some` are rows of them."""
    node: Any = logits.grad_fn
    while node is not None and RESHAPING.match(node.name()):
        node = node.next_functions[0][0]
    if node is not None and (last := re.match("(Softmax|Sigmoid)Backward", node.name())):
        return last[1].lower()
    sums_to_one = some.numel() > 1 and (some >= 0).all() and ((some.float().sum(-1) - 1).abs() < 1e-5).all()
    return "softmax" if sums_to_one else None


def _check_own_loss(model: nn.Module, logits: Tensor, tokens: Tensor, setting: Setting) -> None:
    """Refuse a class for transformers whose loss would be lost. It got the tokens as labels, and may shift them."""
    if (own := hugging_face.unused_loss(model)) is None:
        return
    pairs = (logits.detach()[:, :-1], tokens[:, 1:]), (logits.detach(), tokens)
    is_plain = any(math.isclose(own, cross_entropy_in_float32(*pair), rel_tol=1e-4) for pair in pairs)
    problem = "computes a loss of its own, but only the cross-entropy of its logits would be trained"
    remedy = "add its further terms to the result of `self.loss_function(logits, labels, ...)`"
    require(is_plain, *setting, problem, remedy)


def _check_gradients(model: nn.Module, loss: Tensor, setting: Setting, has_values: bool) -> None:
    trained = {name: parameter for name, parameter in model.named_parameters() if parameter.requires_grad}
    require(trained, *setting, "has no parameters to train")
    gradients = autograd_graph.gradients(loss, [*trained.values()], autograd_graph.has_own_backward(loss))
    for name, gradient in zip(trained, gradients, strict=True):
        if gradient is None:
            raise ConfigError(*setting, f"its parameter {name} is never used", "remove it, or freeze it")
        require(not gradient.is_sparse, *setting, f"its parameter {name} has a sparse gradient", "use sparse=False")
        problem = f"the first gradient of its parameter {name} is NaN or infinite"
        require(gradient.sum().isfinite() or not has_values, *setting, problem, "look for a root or a log of 0")
