"""docs/api.md lists exactly what is public, and all of it has a docstring."""

import ast
import inspect
import re
from pathlib import Path

import pytest
import torch

import distsgd

ROOT = Path(__file__).parents[2]


def listed(owner):
    """Return the names in the first column of the page's table about `owner`."""
    section = (ROOT / "docs/api.md").read_text().partition(f" `{owner}`\n")[2].partition("\n## ")[0]
    return sorted(re.findall(r"`([\w.]+)`", "".join(re.findall(r"(?m)^\|[^|]*", section))))


def has_docstring(definition):
    """Look at the source, because dataclasses and subclasses get a `__doc__` that nobody wrote for them."""
    source = inspect.getsource(getattr(definition, "fget", definition))
    return bool(ast.get_docstring(ast.parse(inspect.cleandoc(f"\n{source}")).body[0]))


def test_the_page_lists_the_exported_names():
    assert listed("distsgd") == sorted(distsgd.__all__)
    assert {name for names in distsgd.MODULES.values() for name in names} <= {*distsgd.__all__} <= {*dir(distsgd)}
    assert [name for name in distsgd.__all__ if not has_docstring(getattr(distsgd, name))] == []


@pytest.mark.parametrize("owner", ["DistributedOptimizer", "Run"])
def test_the_page_lists_the_public_members(owner, tmp_path):
    model = torch.nn.Linear(1, 1)
    inner = torch.optim.SGD(model.parameters())
    (tmp_path / "config.yaml").touch()
    instance = distsgd.Run(tmp_path) if owner == "Run" else distsgd.DistributedOptimizer(inner, model)
    defined = {name: member for name, member in vars(type(instance)).items() if not name.startswith("_")}
    assert listed(owner) == sorted({*defined, *(name for name in vars(instance) if not name.startswith("_"))})
    as_in_torch = () if owner == "Run" else ("zero_grad", "param_groups", "state", "add_param_group")
    assert [name for name, member in defined.items() if name not in as_in_torch and not has_docstring(member)] == []


def test_the_listed_integrations_have_docstrings():
    names = [name.split(".") for name in listed("distsgd.integrations")]
    assert names
    for module, name in names:  # parsed, because the frameworks are slow to import and may be missing
        files = (ROOT / "distsgd/integrations" / module).glob("*.py")
        definitions = [each for file in files for each in ast.parse(file.read_text()).body]
        assert [ast.get_docstring(each) is not None for each in definitions if getattr(each, "name", "") == name] == [
            True
        ]


def test_the_manual_imports_only_public_names():
    public = {*listed("distsgd"), *(f"integrations.{name}" for name in listed("distsgd.integrations"))}
    for page in (ROOT / "README.md", *ROOT.glob("docs/*.md"), *ROOT.glob("docs/examples/*.py")):
        for module, names in re.findall(r"from distsgd\.?(\S*) import (.+)", page.read_text()):
            assert {f"{module}.{name}".lstrip(".") for name in names.split(", ")} <= public, page.name
