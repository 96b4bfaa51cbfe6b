"""Classes and functions of the second and third release are still there, and take the same arguments.

That covers everything public in algorithms/ and models/, the exported names, and all public top-level functions and
classes of runner/ and distsgd/. Their methods and constants count if the release used them in its manual, YAML files,
scripts or tests.
"""

import ast
import importlib
import inspect
import re

import pytest
from releases import SECOND, THIRD, archive

import distsgd

INTERNAL = ("runner/", "distsgd/")
# The only exceptions: parts of a running worker whose design has changed.
REPLACED = {}
REPLACED[SECOND] = {
    "runner.data.loading": "Stream.__init__",
    "runner.emulation.cabling": "End.__init__",
    "runner.runtimes.base": "Member.__init__",
    "runner.runtimes.real.messages": "Post.__init__",
    "runner.runtimes.virtual.exchange": "Size Exchanging Exchange.__init__",
    "runner.runtimes.virtual.messages": "Correspondent Messages.__init__ Farewells.__init__",
    "runner.runtimes.virtual.reductions": "Computing Learner NodeGradient AveragedGradient.__init__ "
    "Collective.__init__",
    "runner.training.asynchronous": "train_asynchronously",
    "runner.training.checkpointing": "Keeper SynchronousKeeper AsynchronousKeeper",
    "runner.training.lessons": "Told Zeros Known",
    "runner.training.pending_evaluations": "Kept Epochs",
    "runner.training.repetition": "Steps",
    "runner.training.virtual_evaluation": "Epochs",
}
REPLACED[THIRD] = {
    "own_loop.elastic.checks": "check_fit",
    "own_loop.elastic.handover": "pack adopt newest_of_all",
    "own_loop.elastic.stepper": "TeamWorker Summed TeamReduction TeamWatch TeamStepper",
    "own_loop.worker": "OuterWire",
    "own_loop.wrappers": "Gate.__init__",
    "runner.runtimes.elastic.worker": "Alone Exchange Communicating ElasticWorker",
    "runner.training.elastic_evaluation": "evaluate table_of",
}


def released_files(commit):
    with archive(
        commit, "algorithms", "models", "runner", "distsgd", "conf", "docs", "scripts", "tests", "README.md"
    ) as files:
        texts = [each for each in files if each.isfile() and each.name.endswith((".py", ".md", ".yaml"))]
        return {each.name: files.extractfile(each).read().decode() for each in texts}


def used_names(path, text):
    """Return the dotted names of ours that a file imports or spells out."""
    found = {f"distsgd.{name}" for name in re.findall(r"\b(?:runner|own_loop|api)(?:\.\w+)+", text)}
    for node in ast.walk(ast.parse(text)) if path.endswith(".py") else ():
        if isinstance(node, ast.ImportFrom) and node.module.startswith("distsgd"):
            for alias in node.names:
                inside = re.findall(rf"\b{alias.asname or alias.name}(\.\w+)", text)
                found |= {f"{node.module}.{alias.name}{rest}" for rest in ["", *inside]}
    return found


def exported(files):
    return re.findall(r'"(\w+)"', "".join(re.findall("__all__ = .*", files["distsgd/__init__.py"])))


def released_definitions(files):
    outside = {path: text for path, text in files.items() if not path.startswith(INTERNAL)}
    attributes = {"__init__", *re.findall(r"\.(\w+)", "".join(outside.values()))}
    used = set().union(*(used_names(path, text) for path, text in outside.items()))
    for path, text in files.items():
        if path.endswith(".py") and path.startswith(("algorithms/", "models/", *INTERNAL)):
            module = f"distsgd/{path.removeprefix('distsgd/')}".removesuffix(".py").removesuffix("/__init__")
            module = module.replace("/", ".")
            for name, node in public(ast.parse(text)):
                if path in outside or f"{module}.{name}" in used or name in exported(files):
                    yield module, name, node, attributes
                elif hasattr(node, "name"):
                    yield module, name, node, {"__init__"}


def public(scope):
    for node in scope.body:
        target = node.targets[0] if isinstance(node, ast.Assign) else getattr(node, "target", None)
        name = getattr(node, "name", None) or getattr(target, "id", "_")
        if not name.startswith("_") or name == "__init__":
            yield name, node


def losses(owner, name, node, attributes):
    """Yield what is missing of one released definition."""
    if not hasattr(owner, name):
        yield name
    elif isinstance(node, ast.ClassDef):
        for member, inner in public(node):
            if member in attributes and hasattr(inner, "args"):
                yield from (f"{name}.{lost}" for lost in losses(getattr(owner, name), member, inner, attributes))
    elif hasattr(node, "args") and inspect.isfunction(now := getattr(owner, name)):
        takes = list(inspect.signature(now).parameters)
        positional, by_name = ([each.arg for each in group] for group in (node.args.args, node.args.kwonlyargs))
        if takes[len(node.args.posonlyargs) :][: len(positional)] != positional or not set(by_name) <= set(takes):
            yield f"{name}({', '.join(positional + by_name)})"


def imported(module):
    try:
        return importlib.import_module(module)
    except ModuleNotFoundError as error:
        if not module.startswith(error.name):
            raise
        return None


@pytest.mark.parametrize("commit", [SECOND, THIRD])
def test_no_released_name_or_argument_is_lost(commit):
    definitions = list(released_definitions(released_files(commit)))
    assert len(definitions) > 1000
    lost = {
        f"{module}.{each.partition('(')[0]}"
        for module, *definition in definitions
        for each in losses(imported(module), *definition)
    }
    assert lost == {f"distsgd.{module}.{name}" for module, names in REPLACED[commit].items() for name in names.split()}


def test_all_that_the_third_release_exported_is_still_exported():
    names = exported(released_files(THIRD))
    assert "DistributedOptimizer" in names
    assert {*names} <= {*distsgd.__all__}
