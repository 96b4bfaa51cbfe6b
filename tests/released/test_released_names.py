"""Classes and functions of the releases are still there, and take the same arguments.

That covers everything public in algorithms/ and models/, the exported names, and all public top-level functions and
classes of runner/ and distsgd/. Their methods and constants count if the release used them in its manual, YAML files,
scripts or tests. Of the first release's runner/, only the names in its manual and YAML files count.
"""

import ast
import importlib
import inspect
import json
import pkgutil
import re
from functools import cache

import pytest
from archived import positional_fields
from releases import FIFTH, FIRST, FOURTH, RELEASES, SECOND, SIXTH, THIRD, archive, written_by

import distsgd

INTERNAL = ("runner/", "distsgd/")
FRAMEWORKS = ("accelerate", "lightning", "transformers")  # they are slow to import
# The only exceptions: parts of a running worker whose design has changed.
REPLACED = {FOURTH: {"own_loop.checkpoints": "save load"}}
REPLACED[FIFTH] = REPLACED[FOURTH] | {
    "integrations.elastic.best_files": "share_files",
    "integrations.elastic.driver": "Driver",
    "integrations.preemption": "LastStep",
}
REPLACED[SIXTH] = {}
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
# The first release's DESIGN.md explains these internals. They have moved without a forwarding import.
MOVED = "checkpoints config.resolve halting jobs.settle keeper parts results runtimes.cut simulation studies.expand"
# A later release put a field between those of these dataclasses, or renamed one. Its order stays.
REORDERED = {
    FIRST: "Cosine Curve Check Network Section Steps",
    SECOND: "Check Letter Pace Schema Settings",
    THIRD: "Peer Schema",
    FOURTH: "",
    FIFTH: "Peer Schema",  # it took these in the fourth's order, through `also_by_position`, which its archive omits
    SIXTH: "Peer Schema",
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
    return re.findall(r'"(\w+)"', "".join(re.findall(r"__all__ \+?= .*", files.get("distsgd/__init__.py", ""))))


def released_definitions(files):
    outside = {path: text for path, text in files.items() if not path.startswith(INTERNAL)}
    attributes = {"__init__", *re.findall(r"\.(\w+)", "".join(outside.values()))}
    used = set().union(*(used_names(path, text) for path, text in outside.items()))
    exports = exported(files)
    for path, text in files.items():
        if path.endswith(".py") and path.startswith(("algorithms/", "models/", *INTERNAL)):
            module = f"distsgd/{path.removeprefix('distsgd/')}".removesuffix(".py").removesuffix("/__init__")
            module = module.replace("/", ".")
            for name, node in public(ast.parse(text)):
                if path in outside or f"{module}.{name}" in used or name in exports:
                    yield module, name, node, attributes
                elif hasattr(node, "name"):
                    yield module, name, node, {"__init__"}


def public(scope):
    for node in scope.body:
        target = node.targets[0] if isinstance(node, ast.Assign) else getattr(node, "target", None)
        name = getattr(node, "name", None) or getattr(target, "id", "_")
        if not name.startswith("_") or name == "__init__":
            yield name, node


@cache
def definitions_of(commit):
    return list(released_definitions(released_files(commit)))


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


@pytest.mark.parametrize("commit", [SECOND, THIRD, FOURTH, FIFTH, SIXTH])
def test_no_released_name_or_argument_is_lost(commit):
    definitions = definitions_of(commit)
    assert len(definitions) > 1000
    lost = {
        f"{module}.{each.partition('(')[0]}"
        for module, *definition in definitions
        if module.removeprefix("distsgd.integrations.") not in FRAMEWORKS
        for each in losses(imported(module), *definition)
    }
    assert lost == {f"distsgd.{module}.{name}" for module, names in REPLACED[commit].items() for name in names.split()}


@pytest.mark.slow
@pytest.mark.parametrize("framework", FRAMEWORKS)
@pytest.mark.parametrize("commit", [FOURTH, FIFTH, SIXTH])
def test_no_name_or_argument_of_an_integration_is_lost(commit, framework):
    pytest.importorskip(framework)
    module = f"distsgd.integrations.{framework}"
    definitions = [each for each in definitions_of(commit) if f"{each[0]}.".startswith(f"{module}.")]
    assert definitions
    assert [each for name, *definition in definitions for each in losses(imported(name), *definition)] == []


def find(name):
    try:
        return pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
        return None


def test_the_first_releases_documented_names_are_still_there():
    with archive(FIRST, "algorithms", "models", "conf", "README.md", "DESIGN.md") as found:
        files = {each.name: found.extractfile(each).read().decode() for each in found if each.isfile()}
    definitions = list(released_definitions(files))
    assert len(definitions) > 80
    assert [each for module, *definition in definitions for each in losses(imported(module), *definition)] == []

    manual = "\n".join(text for path, text in files.items() if not path.endswith(".py"))
    names = {*re.findall(r"\b(?:algorithms|models|runner)(?:\.\w+)+", manual)}
    assert {"algorithms.stepwise", "runner.schedules.Cosine"} <= names
    assert {name for name in names if not find(f"distsgd.{name}")} == {f"runner.{name}" for name in MOVED.split()}


def has_generated_init(kind):
    return "__dataclass_params__" in vars(kind) and kind.__dataclass_params__.init


def released_fields(commit):
    """Return the positional fields that today's dataclasses had in a release. Other tests notice a lost class."""
    with written_by(commit) as files:
        stored = json.load(files.extractfile("fields.json"))
    found = {kind: names for name, names in stored.items() if (kind := find(name))}
    return {kind: names for kind, names in found.items() if has_generated_init(kind)}


@pytest.mark.parametrize("commit", RELEASES)
def test_dataclasses_take_their_fields_in_the_released_order(commit):
    released = released_fields(commit)
    assert len(released) > 40
    reordered = set()
    for kind, names in released.items():
        parameters = inspect.signature(kind).parameters.values()
        takes = [each.name for each in parameters if each.kind is each.POSITIONAL_OR_KEYWORD]
        if takes[: len(names)] != names:
            reordered.add(kind.__name__)
    assert reordered == {*REORDERED[commit].split()}


def test_new_fields_do_not_shift_those_of_a_subclass():
    """If this fails, give the new field `kw_only=True`. Where releases conflict, the third one's order wins."""
    released = released_fields(SIXTH) | released_fields(FIFTH) | released_fields(FOURTH) | released_fields(THIRD)
    assert {kind: positional_fields(kind) for kind in released} == released


@pytest.mark.parametrize("commit", [THIRD, FOURTH, FIFTH, SIXTH])
def test_all_that_a_release_exported_is_still_exported(commit):
    names = exported(released_files(commit))
    assert "DistributedOptimizer" in names
    assert {*names} <= {*distsgd.__all__}
