"""The wheel holds all that a run needs, and trains away from the checkout."""

import re
import shlex
import subprocess
import sys
import venv
import zipfile
from pathlib import Path

import pytest
from commandline import PATIENCE_S, SMALL, content, environment, runs

from distsgd.runner.version import VERSION, commit

pytestmark = pytest.mark.multiproc

ROOT = Path(__file__).parents[2]
ENTER = "from distsgd.runner import main; print(main.__file__); main.main()"


def python(*arguments: str | Path, cwd: Path, **more: str) -> str:
    done = subprocess.run(
        [sys.executable, *map(str, arguments)],
        cwd=cwd,
        env=environment(**more),
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    pytest.importorskip("hatchling", reason="the wheel is built with hatchling, which is not installed here")
    folder = tmp_path_factory.mktemp("wheel")
    python("-m", "pip", "wheel", "--quiet", "--no-deps", "--no-build-isolation", "-w", folder, ROOT, cwd=folder)
    [wheel] = folder.glob("distsgd-*.whl")
    return wheel


@pytest.mark.slow
def test_it_holds_what_a_run_needs(wheel: Path) -> None:
    with zipfile.ZipFile(wheel) as archive:
        names = set(archive.namelist())
        entry_points = archive.read(next(name for name in names if name.endswith("entry_points.txt"))).decode()
    tree = {f"distsgd/conf/{path.relative_to(ROOT / 'conf')}" for path in (ROOT / "conf").rglob("*.yaml")}
    assert len(tree) > 40
    assert tree <= names
    assert {
        "distsgd/runner/data/digits.csv.gz",
        "distsgd/runner/settings/ledger.yaml",
        "distsgd/published/claims.csv",
    } <= names
    assert any(name.endswith("licenses/LICENSE") for name in names)
    assert any(name.endswith("licenses/runner/data/digits.LICENSE") for name in names)
    assert {name.partition("/")[0] for name in names if ".dist-info" not in name} == {"distsgd"}
    assert "run-experiment = distsgd.entry_points:run_experiment" in entry_points
    assert "distsgd = distsgd.cli.main:main" in entry_points
    assert "distsgd/cli/startup/sitecustomize.py" in names
    assert "experiments = distsgd.entry_points:experiments" in entry_points


@pytest.mark.slow
@pytest.mark.gate
def test_it_trains_away_from_the_checkout(wheel: Path, tmp_path: Path) -> None:
    site = tmp_path / "site"
    python("-m", "pip", "install", "--quiet", "--no-deps", "--target", site, wheel, cwd=tmp_path)
    path = {"PYTHONPATH": str(site)}
    printed = python("-P", "-c", ENTER, *SMALL, "algorithm=sgp", "nodes=2", cwd=tmp_path, **path)
    assert printed.splitlines()[0] == str(site / "distsgd/runner/main.py")
    [run] = runs(tmp_path)
    assert content(run / "summary.json")["top1_mean_model"] > 0.5
    told = content(run / "environment.json")
    assert (told["distsgd"], told["commit"], told["dirty"]) == (VERSION, *commit())
    listed = python("-P", "-c", "from distsgd.runner.experiments import main; main()", "list", cwd=tmp_path, **path)
    assert "finished" in listed


def empty_wheel(folder: Path, name: str, version: str, *needs: str) -> Path:
    lines = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}", *(f"Requires-Dist: {x}" for x in needs)]
    files = {"METADATA": "\n".join(lines), "WHEEL": "Wheel-Version: 1.0\nTag: py3-none-any", "RECORD": ""}
    with zipfile.ZipFile(path := folder / f"{name}-{version}-py3-none-any.whl", "w") as archive:
        for file, text in files.items():
            archive.writestr(f"{name}-{version}.dist-info/{file}", text)
    return path


@pytest.mark.slow
def test_the_readmes_installation_for_join_replaces_nothing(wheel: Path, tmp_path: Path) -> None:
    """The real pip chooses among empty packages, of which newer versions are on offer."""

    def pip(*words: str | Path) -> str:
        offline = ["--no-index", "--find-links", tmp_path]
        return python("-m", "pip", "--isolated", "--python", tmp_path / "env", *words, *offline, cwd=tmp_path)

    venv.create(tmp_path / "env", symlinks=True)
    own = {"torch": "2.15.0", "transformers": "4.57.0", "accelerate": "1.10.0", "lightning": "2.5.0", "numpy": "1.26.0"}
    pip("install", *(empty_wheel(tmp_path, *each) for each in own.items()))
    for name in (*own, "psutil", "pyyaml", "charset_normalizer"):
        empty_wheel(tmp_path, name, "99")
    empty_wheel(tmp_path, "torchvision", "99", "torch==99")
    [line] = re.findall(r"^pip install .*", (ROOT / "README.md").read_text(), re.MULTILINE)
    for command in line.split("&&"):
        pip(*(wheel if word == "." else word for word in shlex.split(command)[1:]))
    installed = dict(each.split("==") for each in pip("list", "--format=freeze").split())
    assert own.items() <= installed.items()
    assert (tmp_path / "env/bin/distsgd").exists()
    assert "torch-99" in pip("install", "--dry-run", "torchvision")  # a full installation would replace it
