"""The files of the releases from git, and the files that they wrote from `archives/`."""

import io
import os
import re
import subprocess
import tarfile
from pathlib import Path

import pytest

RELEASES = "1f304987", "512cb8e8", "e11851f4", "57859a6d", "885c5dc4", "f0c11475", "9d4f8c29", "b3b8ba42"
FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH = RELEASES
ARCHIVES = Path(__file__).parent / "archives"


def numbers(run):
    """Return a run's rows and evaluations, without the scores and the start that no release has recorded."""
    import continued  # only pytest has its folder on the path, and make_archives.py imports this file too

    *rows, evaluations = continued.numbers(run)
    new = "train_", "top5_", "gradient_norm", "batch_gradient_norm", "full_gradient_norm", "top1_worst", "loss_worst"
    evaluations = [row for row in evaluations if row["step"]]
    return [*rows, [{key: value for key, value in row.items() if not key.startswith(new)} for row in evaluations]]


def upgrade_imports(folder: Path) -> None:
    """Take the upgrade step of CHANGELOG.md in the file that a user wrote for the first release."""
    file = folder / "my_method.py"
    file.write_text(re.sub(r"from (algorithms|runner)\b", r"from distsgd.\1", file.read_text()))


def written_by(commit: str) -> tarfile.TarFile:
    """Open the files that a release wrote. `make_archives.py` has stored them."""
    return tarfile.open(ARCHIVES / f"{commit}.tar.xz")


def archive(commit, *parts):
    """Open a commit's files, or only these parts. Skip the test in a clone that lacks the commit."""
    done = subprocess.run(["git", "archive", commit, *parts], cwd=Path(__file__).parents[2], capture_output=True)
    if done.returncode != 0:
        pytest.skip(f"the release's commit {commit} is not in this clone: {done.stderr.decode().strip()}")
    return tarfile.open(fileobj=io.BytesIO(done.stdout))


def unpack(commit, tree, *parts):
    """Write a release into the folder `tree`, and return the environment in which Python imports it."""
    with archive(commit, *parts) as files:
        files.extractall(tree, filter="data")
    for file in tree.glob("runner/launchers/fork_server.py"):  # the releases predate Python's arguments after the code
        file.write_text(file.read_text().replace("exec(arguments[-1],", 'exec(arguments[arguments.index("-c") + 1],'))
    return os.environ | {"PYTHONPATH": f"{tree}:{Path(__file__).parents[1] / 'quick_start'}"}
