"""Names the slow libraries of a run, so that its processes have them before the clock starts."""

from collections.abc import Iterator

from distsgd import models
from distsgd.core.conf.build import targets
from distsgd.core.conf.declarations import declared
from distsgd.runner import data
from distsgd.runner.settings.schema import Config, Settings


def slow_imports(config: Settings) -> Iterator[str]:
    """Yield the libraries that a run may need and that take as long to import as torch."""
    model, dataset = config.model.get("_target_"), config.dataset.get("_target_")
    if models.traits(model).needs_torchvision or data.needs_torchvision(dataset):
        yield "torchvision"
    if model == models.PRETRAINED:
        yield "peft" if config.model.get("lora") else "transformers.modeling_utils"
    if config.launcher.emulated:
        yield "pyroute2"
    several_gpus = (Config(config).gpus_per_worker or 1) > 1  # None if the configuration is not resolved yet
    if not config.launcher.simulated and (several_gpus or any(map(_may_send_gradients, targets(config.algorithm)))):
        yield "torch._dynamo"  # DistributedDataParallel imports it, in the first step


def _may_send_gradients(method: str) -> bool:
    return not method.startswith("distsgd.algorithms.") or "gradients" in declared("sends").get(method, ())
