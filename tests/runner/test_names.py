"""Short `_target_`s name our modules, but a user's module of the same name wins."""

from __future__ import annotations

import importlib
import sys
from pathlib import Path

import pytest

from distsgd.core.conf import names


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Put a user's folder on sys.path behind our checkout, and unload their modules afterwards."""
    for name in [name for name in sys.modules if name.partition(".")[0] in names.ROOMS]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setattr(sys, "meta_path", [names.FINDER, *(each for each in sys.meta_path if each != names.FINDER)])
    monkeypatch.setattr(sys, "path", [str(Path(__file__).parents[2]), *sys.path, str(tmp_path)])  # as if editable
    yield tmp_path
    for name in [name for name in sys.modules if name.partition(".")[0] in names.ROOMS]:
        del sys.modules[name]


def test_our_modules_are_never_imported_a_second_time_by_their_short_names(project: Path) -> None:
    sys.path[1:-1] = []  # tests/ has folders of these names too
    with pytest.raises(ModuleNotFoundError, match=r"did you mean distsgd\.algorithms"):
        importlib.import_module("algorithms.sgp")


@pytest.mark.parametrize("package", [True, False], ids=["package", "folder"])
def test_a_users_module_comes_first_and_the_rest_is_ours(project: Path, package: bool) -> None:
    (project / "algorithms").mkdir()
    if package:
        (project / "algorithms/__init__.py").touch()
    (project / "algorithms/sgp.py").write_text("SGP = 1\n")
    assert importlib.import_module("algorithms.sgp").SGP == 1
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


def test_a_package_alone_is_ours(project: Path) -> None:
    assert names.full("models") == "distsgd.models"


def test_identities_have_the_first_names() -> None:
    targets = ("distsgd.models.mlp", "distsgd.runner.data.digits.digits", "distsgd.mine.Mine", "torch.optim.SGD")
    assert [*map(names.short, targets)] == ["models.mlp", "runner.data.digits.digits", *targets[2:]]
