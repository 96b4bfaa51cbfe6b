"""Classes and functions of the second release are still there, and take the same arguments.

That covers everything public in algorithms/ and models/, and all public top-level functions and classes of runner/.
Methods and runner/'s constants count if the release used them in its manual, YAML files, scripts or tests.
"""

import ast
import importlib.util
import inspect
import io
import re
import subprocess
import tarfile
from pathlib import Path

import pytest

RELEASED = "512cb8e8"
REPLACED = {  # The only exceptions: parts of a running worker whose design has changed.
    "data.loading": "Stream.__init__",
    "emulation.cabling": "End.__init__",
    "runtimes.base": "Member.__init__",
    "runtimes.real.messages": "Post.__init__",
    "runtimes.virtual.exchange": "Size Exchanging Exchange.__init__",
    "runtimes.virtual.messages": "Correspondent Messages.__init__ Farewells.__init__",
    "runtimes.virtual.reductions": "Computing Learner NodeGradient AveragedGradient.__init__ Collective.__init__",
    "training.asynchronous": "train_asynchronously",
    "training.checkpointing": "Keeper SynchronousKeeper AsynchronousKeeper",
    "training.lessons": "Told Zeros Known",
    "training.pending_evaluations": "Kept Epochs",
    "training.repetition": "Steps",
    "training.virtual_evaluation": "Epochs",
}


def released_files():
    parts = ("algorithms", "models", "runner", "conf", "docs", "scripts", "tests", "README.md")
    done = subprocess.run(["git", "archive", RELEASED, *parts], cwd=Path(__file__).parents[2], capture_output=True)
    if done.returncode != 0:
        pytest.skip(f"commit {RELEASED} is not in this clone")
    with tarfile.open(fileobj=io.BytesIO(done.stdout)) as archive:
        texts = [each for each in archive if each.name.endswith((".py", ".md", ".yaml"))]
        return {each.name: archive.extractfile(each).read().decode() for each in texts}


def used_names(path, text):
    """Return the dotted names of ours that a file imports or spells out."""
    found = {f"distsgd.{name}" for name in re.findall(r"\brunner(?:\.\w+)+", text)}
    for node in ast.walk(ast.parse(text)) if path.endswith(".py") else ():
        if isinstance(node, ast.ImportFrom) and node.module.startswith("distsgd"):
            for alias in node.names:
                inside = re.findall(rf"\b{alias.asname or alias.name}(\.\w+)", text)
                found |= {f"{node.module}.{alias.name}{rest}" for rest in ["", *inside]}
    return found


def released_definitions(files):
    outside = {path: text for path, text in files.items() if not path.startswith("runner/")}
    attributes = {"__init__", *re.findall(r"\.(\w+)", "".join(outside.values()))}
    used = set().union(*(used_names(path, text) for path, text in outside.items()))
    for path, text in files.items():
        if path.endswith(".py") and path.startswith(("algorithms/", "models/", "runner/")):
            module = "distsgd." + path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
            for name, node in public(ast.parse(text)):
                if path in outside or f"{module}.{name}" in used:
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


def test_no_released_name_or_argument_is_lost():
    definitions = list(released_definitions(released_files()))
    assert len(definitions) > 1000
    lost = {
        f"{module}.{each.partition('(')[0]}"
        for module, *definition in definitions
        for each in losses(importlib.util.find_spec(module) and importlib.import_module(module), *definition)
    }
    assert lost == {f"distsgd.runner.{module}.{name}" for module, names in REPLACED.items() for name in names.split()}
