"""The inputs that a pretrained model expects: fits images to it, and saves its tokenizer or image processor."""

import json
import math
import re
import shutil
from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from distsgd.runner.errors import ConfigError, require
from distsgd.runner.problems import hub, hugging_face
from distsgd.runner.settings.schema import Config

BILINEAR = 2  # Pillow's number for it
Statistics = tuple[Sequence[float], Sequence[float]]  # the mean and std of each channel, for pixels from 0 to 1


class Images(NamedTuple):
    """What a classifier was trained on."""

    size: int  # of the square that it takes
    share: float  # of a test image's shorter side that this square covers
    statistics: Statistics


def images_of(name: str, folder: Path) -> Images:
    """Read timm's config.json, or else the image processor's settings."""
    if timm := json.loads((folder / "config.json").read_bytes()).get("pretrained_cfg"):
        try:
            return Images(timm["input_size"][-1], timm.get("crop_pct") or 0.875, _checked(timm["mean"], timm["std"]))
        except (LookupError, TypeError, ValueError) as error:
            problem = f"pretrained_cfg in its config.json cannot be used ({hub.first_line(error)})"
            raise ConfigError("model.name", name, problem, "correct its input_size, mean and std") from error
    problem = f"has no {hub.PROCESSOR}, so the size and statistics of its images are unknown"
    require((folder / hub.PROCESSOR).exists(), "model.name", name, problem, "save its image processor there too")
    try:
        return _images_of_processor(_processor(folder))
    except Exception as error:  # a wrong value may raise anything
        problem = f"its {hub.PROCESSOR} cannot be used ({hub.first_line(error)})"
        raise ConfigError("model.name", name, problem, "save its image processor there again") from error


def _processor(folder: Path) -> Any:
    """Return the image processor's settings, with its defaults and in today's spelling."""
    import transformers

    kind: Any = transformers.AutoImageProcessor
    with hugging_face.quiet():
        return json.loads(kind.from_pretrained(folder, trust_remote_code=False).to_json_string())


def _images_of_processor(processor: dict[str, Any]) -> Images:
    def side(key: str) -> int:
        return int(processor[key].get("shortest_edge") or processor[key]["height"])

    size = side("crop_size" if processor.get("do_center_crop") else "size")
    is_normalised = processor.get("do_normalize", True)
    given = (processor["image_mean"], processor["image_std"]) if is_normalised else (0.0, 1.0)
    return Images(size, min(1.0, processor.get("crop_pct") or size / side("size")), _checked(*given))


def _checked(*given: float | list[float]) -> Statistics:
    mean, std = ([*map(float, each if isinstance(each, list) else [each] * 3)] for each in given)
    if len(mean) != len(std) or not all(map(math.isfinite, mean + std)) or min(std) <= 0:
        raise ValueError(f"image_mean={mean}, image_std={std}: each channel needs a finite mean and a positive std")
    return mean, std


class Fitting:
    """A hook that gives a dataset's images the size, the channels and the statistics that the classifier expects."""

    def __init__(self, size: int, statistics: Statistics) -> None:
        self.size, self.statistics = size, statistics
        self._change: Tensor | None = None  # a scale and a shift (2, C, 1, 1)

    def take_from(self, statistics: Statistics) -> None:
        """Set the statistics with which the dataset normalises its images."""
        given, wanted = (torch.tensor(each, dtype=torch.float64) for each in (statistics, self.statistics))
        if not torch.equal(given, wanted):
            change = torch.stack([given[1].expand_as(wanted[1]), given[0] - wanted[0]]) / wanted[1]
            self._change = change[..., None, None]

    def __call__(self, _: nn.Module, inputs: tuple[Tensor]) -> tuple[Tensor]:
        images = inputs[0].expand(-1, len(self.statistics[0]), -1, -1)  # grey becomes colour
        if self._change is not None:
            self._change = change = self._change.to(images)
            images = images * change[0] + change[1]
        if images.shape[2:] != (self.size, self.size):
            images = nn.functional.interpolate(images, (self.size, self.size), mode="bilinear", antialias=True)
        return (images,)


def fit_to(model: Any, dataset: object) -> None:
    """Tell a classifier how the dataset normalises its images and names its classes, if the dataset says so."""
    if not hugging_face.is_model(model) or len(getattr(dataset, "shape", ())) == 1:
        return
    if isinstance(getattr(model, "fitting", None), Fitting) and (statistics := getattr(dataset, "statistics", None)):
        model.fitting.take_from(statistics)
    config = hugging_face.base_of(model).config
    if getattr(config, "problem_type", None):  # it tells a pipeline whether to take the softmax
        config.problem_type = "single_label_classification"
    if names := getattr(dataset, "class_names", None):
        own = hugging_face.class_names(model)
        if not (order := order_of(own, names)):
            names = [*names, *(f"LABEL_{number}" for number in range(len(names), len(own)))]
            config.id2label, config.label2id = dict(enumerate(names)), {name: at for at, name in enumerate(names)}
        elif order != sorted(order):
            model.register_forward_hook(partial(_reordered, order))


def order_of(own: Sequence[str], names: Sequence[str]) -> list[int]:
    """Return the model's output for each class of the data, and then its others. Return [] if it lacks a class."""
    known, wanted = ([" ".join(re.split(r"[\s_-]+", each.casefold())) for each in part] for part in (own, names))
    counts, places = Counter(known), {name: at for at, name in enumerate(known)}
    if len({*wanted}) < len(wanted) or any(counts[name] != 1 for name in wanted):
        return []
    return [*dict.fromkeys([*(places[name] for name in wanted), *range(len(own))])]


def _reordered(order: list[int], _: nn.Module, inputs: object, logits: Tensor) -> Tensor:
    return logits[:, order]


def save(config: Config, folder: Path) -> None:
    """Put the tokenizer or the image processor next to a saved model."""
    source = hub.find(config.model["name"], config.model["revision"]) if config.fine_tunes else None
    given = Path(config.dataset["tokenizer"]).expanduser() if config.dataset.get("tokenizer") else None
    if given and given.is_file() and given.parent != source:
        shutil.copyfile(given, folder / hub.TOKENIZER)
    elif files := given if given and given.is_dir() else source:
        for path in hub.tokenizer_files(files):
            (copy := folder / path.relative_to(files)).parent.mkdir(exist_ok=True)
            shutil.copyfile(path, copy)
    if config.fine_tunes and (size := config.model["image_size"]):
        crop, resize = config.dataset.get("crop"), config.dataset.get("resize")
        _set_scaling(folder, size, crop / resize if crop and resize else 1.0)


def stops_with(model: Any, dataset: object) -> list[int]:
    """Return the tokens at which the model must stop, or [] if it already stops where the dataset's answers end."""
    own = getattr(getattr(hugging_face.base_of(model), "generation_config", None), "eos_token_id", None)
    own = [own] if isinstance(own, int) else [*(own or ())]
    more = [each for each in getattr(dataset, "stops", ()) if each not in own]
    return [*own, *more] if more else []


def save_for_generating(folder: Path, dataset: object, stops: list[int]) -> None:
    """Save the chat template that the run has chosen, and the tokens at which the model must stop."""
    if template := getattr(dataset, "template", None):
        (folder / "chat_template.jinja").write_text(template, encoding="utf-8")
    if stops and (path := folder / hub.GENERATION).exists():
        settings = json.loads(path.read_bytes()) | {"eos_token_id": stops, "_from_model_config": False}
        path.write_text(json.dumps(settings, indent=2) + "\n", encoding="utf-8")


def _set_scaling(folder: Path, size: int, share: float) -> None:
    """Make the saved image processor scale and crop as the run's evaluation did."""
    settings = json.loads((path := folder / "config.json").read_bytes())
    if timm := settings.get("pretrained_cfg"):
        timm.update(input_size=[timm["input_size"][0], size, size], crop_pct=share, interpolation="bilinear")
        for key in ("test_input_size", "test_crop_pct", "crop_mode"):
            timm.pop(key, None)
    else:
        path, settings = folder / hub.PROCESSOR, _processor(folder) | {"resample": BILINEAR}
        if settings.get("crop_pct"):  # ConvNeXt's processor, which ResNets use too
            settings.update(size={"shortest_edge": size}, crop_pct=share)
        else:
            settings.update(size={"shortest_edge": round(size / share)}, do_center_crop=True)
            settings.update(crop_size={"height": size, "width": size})
    path.write_text(json.dumps(settings, indent=2) + "\n", encoding="utf-8")
