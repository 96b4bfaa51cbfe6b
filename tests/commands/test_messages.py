"""The full wording of common error messages is in expected_messages.txt. Other tests compare only keys and facts.

After rewording a message, or adding a line that begins with `$ run-experiment`, regenerate the file and read the diff:

    UPDATE_MESSAGES=1 pytest tests/commands/test_messages.py
"""

import os
import re
import shlex
from pathlib import Path

import pytest
from harness import planned_runs

from distsgd.runner.errors import ConfigError

EXPECTED = Path(__file__).with_name("expected_messages.txt")
PROMPT = "$ run-experiment "


def message(line: str) -> str:
    with pytest.raises(ConfigError) as caught:
        planned_runs([*shlex.split(line), "dry_run=true"])
    text = str(caught.value).replace(str(Path.cwd()), ".")
    return re.sub(r"known: [\w/, ]*\w", "known: ...", text)  # adding an option must not change the file


def test_the_wording_of_messages(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    lines = [line.removeprefix(PROMPT) for line in EXPECTED.read_text().splitlines() if line.startswith(PROMPT)]
    actual = "\n".join(f"{PROMPT}{line}\n{message(line)}\n" for line in lines)
    if os.environ.get("UPDATE_MESSAGES"):
        EXPECTED.write_text(actual)
    assert actual == EXPECTED.read_text(), "if the change is intended, run this test with UPDATE_MESSAGES=1"
