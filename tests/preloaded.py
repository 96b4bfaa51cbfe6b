"""The tests' fork server imports this module, so that no rank or command has to import these libraries again."""

import gc
import importlib
import inspect

MODULES = (
    *("distsgd.runner.training.preload", "distsgd.runner.training.process", "distsgd.runner.main"),
    *("distsgd.runner.launchers.launch", "distsgd.runner.experiments", "distsgd.runner.configuration.sweeps"),
    *(
        "torch._dynamo",
        "torch.distributed.fsdp",
        "torch.distributed.launcher.api",
        "torchvision",
        "pandas",
        "matplotlib.figure",
    ),
    *("distsgd.runner.report.tables", "distsgd.runner.configuration.resolve"),
    *("pytest", "hypothesis.strategies", "harness"),
)

gc.disable()
for name in MODULES:
    importlib.import_module(name)
importlib.import_module("hydra.core.plugins").Plugins.instance()

# Torch's launcher calls `inspect.stack()`, which searches all modules for each file it does not know: 0.3 s per run.
inspect.stack()
inspect.modulesbyfile["<string>"] = "__main__"

gc.freeze()  # A collection in a forked process would otherwise copy every page that holds an object.
gc.enable()
