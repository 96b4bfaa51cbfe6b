"""A checkout, an archive of it and what is built from either know their commit."""

from __future__ import annotations

import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from distsgd.runner.version import VERSION, full

ROOT = Path(__file__).parents[2]


def told(home: Path) -> tuple[str, tuple[str | None, bool | None]]:
    version = runpy.run_path(str(home / "runner/version.py"))
    return version["full"](), version["commit"]()


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    home = tmp_path / "checkout"
    (home / "runner").mkdir(parents=True)
    shutil.copy(ROOT / "runner/version.py", home / "runner")
    shutil.copy(ROOT / ".gitattributes", home)
    git(home, "init", "-q")
    git(home, "add", ".")
    git(home, "-c", "user.name=a", "-c", "user.email=a@example.org", "commit", "-qm", "all")
    return home


def git(home: Path, *arguments: str) -> str:
    return subprocess.run(["git", "-C", home, *arguments], capture_output=True, text=True, check=True).stdout.strip()


def test_a_checkout_says_whether_it_has_been_changed(checkout: Path) -> None:
    commit = git(checkout, "rev-parse", "HEAD")
    assert told(checkout) == (f"{VERSION}+g{commit}", (commit, False))
    (checkout / "runner/mine.py").touch()
    assert told(checkout) == (f"{VERSION}+g{commit}.dirty", (commit, True))


def test_an_archive_knows_its_commit(checkout: Path, tmp_path: Path) -> None:
    git(checkout, "archive", "--format=zip", "--prefix=distsgd-main/", "-o", str(tmp_path / "main.zip"), "HEAD")
    shutil.unpack_archive(tmp_path / "main.zip", tmp_path)
    commit = git(checkout, "rev-parse", "HEAD")
    assert told(tmp_path / "distsgd-main") == (f"{VERSION}+g{commit}", (commit, None))


@pytest.mark.parametrize(
    ("version", "right"),
    [("0.1.0+g12ab", ("12ab", False)), ("0.1.0+g12ab.dirty", ("12ab", True)), ("0.1.0", (None, None))],
)
def test_an_installed_one_has_it_in_its_version(version: str, right: tuple[str, bool], tmp_path: Path) -> None:
    (tmp_path / "runner").mkdir()
    shutil.copy(ROOT / "runner/version.py", tmp_path / "runner")
    information = tmp_path / f"distsgd-{version}.dist-info"
    information.mkdir()
    (information / "METADATA").write_text(f"Metadata-Version: 2.4\nName: distsgd\nVersion: {version}\n")
    assert told(tmp_path)[1] == right


@pytest.mark.slow_after_first
@pytest.mark.parametrize("command", [["-m", "distsgd"], ["-c", "from distsgd.runner.experiments import main; main()"]])
def test_both_commands_tell_it(command: list[str]) -> None:
    done = subprocess.run([sys.executable, *command, "--version"], cwd=ROOT, capture_output=True, text=True, check=True)
    assert done.stdout == f"distsgd {full()}\n"


def test_the_citation_and_the_changelog_have_this_version() -> None:
    assert f"\nversion: {VERSION}\n" in (ROOT / "CITATION.cff").read_text()
    assert f"\n| {VERSION.removesuffix('.dev0')} |" in (ROOT / "CHANGELOG.md").read_text()
