"""Which of the files that a script opens are its settings."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from distsgd.core.joined import VARIABLE, Joined
from distsgd.core.own_code import CODE, edited_files

WATCHED = """
import json, os, pathlib, sys, warnings
from distsgd.core import joined, own_code
sys.addaudithook(own_code.SETTINGS_FILES)
{before}
found = own_code.own_code(__file__, joined.joined())
pathlib.Path(".own/training-0.json").write_text(json.dumps(found))
{while_training}
"""
FILES = {"a.ini": "[a]", "conf/b.yaml": "b: 1", "c.py": "c = 1", ".hidden/d.yaml": "d: 1", "e.bin": "\0", "log": "1"}


@pytest.fixture
def started(tmp_path, monkeypatch):
    """Run a script under watch, and return the checksums that its training keeps."""
    monkeypatch.chdir(tmp_path)
    for name, text in (FILES | {".own/outputs": ""}).items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)
    monkeypatch.setenv(VARIABLE, json.dumps(Joined("", 0, 1, str(tmp_path / ".own"), 1, 0)._asdict()))

    def started(before, while_training=""):
        Path("train.py").write_text(WATCHED.format(before=before, while_training=while_training))
        subprocess.run([sys.executable, "train.py"], check=True)
        return json.loads(Path(".own/training-0.json").read_text())

    return started


def test_the_texts_that_it_reads_count_but_not_a_librarys_own_or_binary_files(started):
    lines = [
        "import configparser, runpy, omegaconf",
        "configparser.ConfigParser().read('a.ini'), runpy.run_path('c.py'), pathlib.Path('e.bin').read_bytes()",
        "omegaconf.OmegaConf.load('conf/b.yaml'), omegaconf.OmegaConf.load('.hidden/d.yaml')",
        "open('/proc/self/stat').read(), warnings.warn('this reads the source')",
    ]
    found = started("\n".join(lines))
    assert {*found} == {CODE + name for name in ("train.py", "a.ini", "conf/b.yaml", "c.py")}
    Path("conf/b.yaml").write_text("b: 2")
    assert edited_files(found, Path(".own")) == ["conf/b.yaml"]


def test_hydras_files_count_but_not_its_copies(started):
    Path("conf/main.yaml").write_text("defaults: [b]")
    found = started("import hydra; hydra.main('conf', 'main', None)(lambda _: None)()")
    assert {*found} == {CODE + name for name in ("train.py", "conf/main.yaml", "conf/b.yaml")}


@pytest.mark.parametrize(
    ("before", "while_training"),
    [
        ("open('log').read()", "print(2, file=open('log', 'a'))"),
        ("open('log').read()", "open('draft', 'w').write(os.urandom(4).hex()); os.replace('draft', 'log')"),
        ("os.path.exists('log') and open('log').read()", "pathlib.Path('log').unlink(missing_ok=True)"),
        ("text = open('log').read(); pathlib.Path('log').write_text(text + '1')", ""),
    ],
)
def test_its_own_outputs_never_count_as_edits(started, before, while_training):
    first = started(before, while_training)
    assert not edited_files(first, Path(".own"))
    assert started(before, while_training).items() <= first.items()
