"""The first release's module names still work, but a user's module of the same name wins."""

from __future__ import annotations

import importlib
import sys
from importlib.machinery import PathFinder
from pathlib import Path

import pytest

from distsgd import models
from distsgd.algorithms import sgp
from distsgd.core.conf import names
from distsgd.runner.launchers.queued_before import QueuedBefore


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Put a folder on sys.path, and unload the modules that were imported by their short names."""
    for name in [name for name in sys.modules if name.partition(".")[0] in names.ROOMS]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setattr(sys, "meta_path", [names.FINDER, *(each for each in sys.meta_path if each != names.FINDER)])
    monkeypatch.syspath_prepend(tmp_path)
    yield tmp_path
    for name in [name for name in sys.modules if name.partition(".")[0] in names.ROOMS]:
        del sys.modules[name]


def test_a_module_is_one_whatever_it_is_called(project: Path) -> None:
    assert importlib.import_module("algorithms.sgp") is sgp
    assert sgp.__spec__ is not None
    assert sgp.__spec__.name == "distsgd.algorithms.sgp"
    assert importlib.import_module("models").mlp is models.mlp
    with pytest.raises(ModuleNotFoundError, match=r"models\.nothing"):
        importlib.import_module("models.nothing")


@pytest.mark.parametrize("package", [True, False], ids=["package", "folder"])
def test_a_users_module_comes_first_and_the_rest_is_ours(project: Path, package: bool) -> None:
    (project / "algorithms").mkdir()
    if package:
        (project / "algorithms/__init__.py").touch()
    (project / "algorithms/sgp.py").write_text("SGP = 1\n")
    assert importlib.import_module("algorithms.sgp").SGP == 1
    assert importlib.import_module("algorithms.dpsgd").__name__ == "distsgd.algorithms.dpsgd"
    assert names.full("algorithms.sgp.SGP") == "algorithms.sgp.SGP"
    assert names.full("algorithms.dpsgd.DPSGD") == "distsgd.algorithms.dpsgd.DPSGD"


@pytest.mark.parametrize("content", ["", "def mine():\n    pass\n"])
def test_what_a_package_lacks_is_ours(project: Path, content: str) -> None:
    (project / "models").mkdir()
    (project / "models/__init__.py").write_text(content)
    assert names.full("models.mlp") == "distsgd.models.mlp"
    assert names.full("models") == "models"
    assert names.full("models.mine") == ("models.mine" if content else "distsgd.models.mine")


@pytest.mark.parametrize("target", ["torch.optim.SGD", "mynet.MyNet", "distsgd.models.mlp"])
def test_other_names_stay(project: Path, target: str) -> None:
    assert names.full(target) == target


def test_in_a_job_too_a_users_module_comes_first(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """In a job our finder starts out last, because the job may have a copy of the first release's code."""
    monkeypatch.setattr(sys, "meta_path", [each for each in sys.meta_path if each is not names.FINDER])
    QueuedBefore()
    assert sys.meta_path[-1] is names.FINDER
    names.install()
    assert sys.meta_path.index(names.FINDER) < sys.meta_path.index(PathFinder)
    assert sys.meta_path.count(names.FINDER) == 1


def test_a_package_alone_is_ours(project: Path) -> None:
    assert names.full("models") == "distsgd.models"


def test_identities_have_the_first_names() -> None:
    targets = ("distsgd.models.mlp", "distsgd.runner.data.digits.digits", "distsgd.mine.Mine", "torch.optim.SGD")
    assert [*map(names.short, targets)] == ["models.mlp", "runner.data.digits.digits", *targets[2:]]
