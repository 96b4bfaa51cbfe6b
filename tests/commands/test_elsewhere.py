"""The working directory does not change which distsgd runs, but the user's own code there is still found."""

import shutil
from pathlib import Path

import pytest
from commandline import SMALL, content, the_run, type_in

from distsgd.runner.settings.config import conf_dir

pytestmark = pytest.mark.multiproc

IMPORTED = 'from pathlib import Path\nPath(__file__).with_name("imported").touch()\n'


@pytest.mark.slow
def test_inside_another_checkout(tmp_path: Path) -> None:
    """The other checkout has packages with the same names as ours."""
    packages = [tmp_path / name for name in ("runner", "algorithms", "models")]
    for package in packages:
        package.mkdir()
        (package / "__init__.py").write_text(IMPORTED)
    (tmp_path / "runner/data").mkdir()
    (tmp_path / "runner/data/digits.csv.gz").touch()
    (tmp_path / "conf" / "model").mkdir(parents=True)
    (tmp_path / "conf" / "model" / "mine.yaml").write_text("_target_: my_network.build\n")
    (tmp_path / "my_network.py").write_text("from distsgd.models import mlp as build\n")
    done = type_in("model=mine", "nodes=2", *SMALL[:2], "--config-dir", "conf", cwd=tmp_path)
    assert (done.status, done.stderr) == (0, "")
    assert content(the_run(tmp_path) / "summary.json")["model"] == "mine"
    assert not [package for package in packages if (package / "imported").exists()]


@pytest.mark.slow
def test_in_a_project_whose_modules_have_the_names_of_ours(tmp_path: Path) -> None:
    """The user's modules win over ours, and the built-in options keep working.

    The commands start in new interpreters, because preloaded modules could hide a wrong import.
    """
    for package in ("algorithms", "models"):
        (tmp_path / package).mkdir()
    (tmp_path / "runner.py").write_text("HIDDEN = 24\n")
    (tmp_path / "models/__init__.py").write_text('raise SystemExit("nobody has named it")\n')
    (tmp_path / "algorithms/mine.py").write_text(
        "from distsgd.algorithms.allreduce import AllReduce\n\n\nclass Mine(AllReduce):\n    pass\n"
    )
    small = [word for word in SMALL if not word.startswith("model.")]
    typed = ("algorithm._target_=algorithms.mine.Mine", "nodes=2", *small)
    done = type_in(*typed, cwd=tmp_path, new=True)
    assert (done.status, done.stderr) == (0, "")
    (tmp_path / "models/__init__.py").write_text("")
    (tmp_path / "models/resnet.py").write_text(
        "from distsgd.models import mlp\nfrom runner import HIDDEN\n\n\n"
        "def resnet18(**task):\n    return mlp(hidden=[HIDDEN], **task)\n"
    )
    done = type_in(*typed, "model._target_=models.resnet.resnet18", "results_dir=others", cwd=tmp_path, new=True)
    assert (done.status, done.stderr) == (0, "")
    [summary] = (tmp_path / "others").glob("runs/*/*/summary.json")
    assert content(summary)["model"] == "models.resnet.resnet18"


@pytest.mark.slow
def test_options_in_a_folder_of_their_own(tmp_path: Path) -> None:
    (tmp_path / "conf/algorithm/mine").mkdir(parents=True)
    shutil.copy(conf_dir() / "algorithm/sgp.yaml", tmp_path / "conf/algorithm/mine/copied.yaml")
    done = type_in("algorithm=mine/copied", "nodes=2", *SMALL, "--config-dir", "conf", cwd=tmp_path)
    assert (done.status, done.stderr) == (0, "")
    assert len(list(tmp_path.glob("results/runs/mine/copied/*/summary.json"))) == 1
    done = type_in("table", cwd=tmp_path, command="experiments")
    assert (done.status, done.stderr) == (0, "")
    assert "mine/copied" in done.stdout
