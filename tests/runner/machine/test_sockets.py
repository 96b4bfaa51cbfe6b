"""Processes find a folder for their sockets, whatever TMPDIR is."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from refusals import refused

from distsgd.runner.machine import sockets

MEET = """
from multiprocessing import util
from multiprocessing.connection import Listener
from distsgd.runner.machine.sockets import make_room
make_room()
Listener(family="AF_UNIX").close()
print(util.get_temp_dir())
"""


def test_sockets_lie_where_paths_are_short(tmp_path: Path) -> None:
    long = tmp_path / ("department-of-machine-learning/" * 4)
    long.mkdir(parents=True)
    environment = os.environ | {"TMPDIR": str(long)}
    done = subprocess.run([sys.executable, "-c", MEET], env=environment, capture_output=True, text=True, check=True)
    assert not done.stdout.startswith(str(tmp_path))
    assert list(long.iterdir()) == []


def test_the_usual_folder_is_taken_where_it_can_be(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", "/")
    assert sockets.place() == ("/" if os.access("/", os.W_OK) else "/tmp")
    monkeypatch.setattr(tempfile, "tempdir", "/" * (sockets.LONGEST + 1))
    assert sockets.place() != tempfile.gettempdir()


def test_no_place_is_told(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "access", lambda *_: False)
    monkeypatch.setenv("TMPDIR", "/scratch")
    with refused("TMPDIR", "/scratch", mentions=["sockets", sockets.LONGEST]):
        sockets.make_room()
    assert tempfile.gettempdir()
