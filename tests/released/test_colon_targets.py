"""A run that a release stored under `_target_=module:Class` is found and resumed."""

import subprocess
import sys
from pathlib import Path

import pytest
from releases import SECOND, numbers, unpack
from typed import said

from distsgd.runner.main import main
from distsgd.runner.runs.folder import RunFolder

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]

METHOD = "from distsgd.algorithms.allreduce import AllReduce\nclass Method(AllReduce): pass\n"


@pytest.mark.parametrize(
    "choice",
    ["algorithm._target_=colon_module:Method", "algorithm=mine", "optimizer=sgd optimizer._target_=torch.optim:SGD"],
)
def test_a_run_with_a_colon_is_found_and_resumed(choice, tmp_path, monkeypatch):
    environment = unpack(SECOND, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    files = {"colon_module.py": METHOD, "colon_package/__init__.py": "", "colon_package/inner.py": METHOD}
    files["conf/algorithm/mine.yaml"] = "_target_: colon_package.inner:Method\n"
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
    line = [
        *choice.split(),
        "nodes=1",
        "launcher=local",
        "device=cpu",
        "steps=8",
        "checkpoint_every=5",
        "--config-dir=conf",
    ]
    subprocess.run([sys.executable, "-m", "distsgd", *line], env=environment, check=True)
    [run] = Path("results/runs").glob("*/[!.]*/")

    assert "already finished" in said(main, *line)
    assert said(main, *line, "-m", "seed=1,0,2", "dry_run=true").count(str(run)) == 1
    assert str(run) not in said(main, *line, "rerun=true", "dry_run=true")
    whole = numbers(run)
    (run / "summary.json").unlink()
    RunFolder(run).write_state("running")
    assert "from step 5" in said(main, *line)
    assert numbers(run) == whole
