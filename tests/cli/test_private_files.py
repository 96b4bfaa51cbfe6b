"""A muted script sees its files as it would without muting, and changes no real one."""

import builtins
import io
import os
import shutil
import subprocess
import tempfile
import threading
from contextlib import ExitStack, chdir, contextmanager
from pathlib import Path
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from distsgd.integrations.muting import file_calls, open_files
from distsgd.integrations.muting.private_files import PrivateFiles
from distsgd.integrations.muting.scope import Scope

FILES = st.sampled_from(["log", "new", "out/best", "out/last", "more/last", "more/best"])
FOLDERS = st.sampled_from(["out", "more"])
ACTIONS = {
    "write": lambda name: Path(name).write_text("written"),
    "append": lambda name: append(name),
    "delete": lambda name: Path(name).unlink(),
    "touch": lambda name: Path(name).touch(),
    "copy": lambda old, new: old != new and shutil.copy2(old, new),
    "rename": lambda old, new: Path(old).replace(new),
    "make": lambda name: Path(name).mkdir(exist_ok=True),
    "clear": lambda name: shutil.rmtree(name),
    "move": lambda old, new: Path(new).exists() or shutil.move(old, new),
}
STEPS = st.one_of(
    st.tuples(st.sampled_from(["write", "append", "delete", "touch"]), FILES),
    st.tuples(st.sampled_from(["copy", "rename"]), FILES, FILES),
    st.tuples(st.sampled_from(["make", "clear"]), FOLDERS),
    st.tuples(st.just("move"), FOLDERS, FOLDERS),
)


def append(name):
    with Path(name).open("a") as file:
        file.write("more")


def seen():
    return {str(each): each.is_dir() or each.read_text() for each in Path().rglob("*")}


@contextmanager
def in_folder():
    with tempfile.TemporaryDirectory() as folder, chdir(folder):
        Path("out").mkdir()
        for name in ("log", "out/best"):
            Path(name).write_text(name)
        yield


@contextmanager
def muted(is_shared=True):
    """The replaced functions are put back afterwards."""
    with ExitStack() as stack:
        private = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        stack.enter_context(mock.patch.object(subprocess.Popen, "wait", subprocess.Popen.wait))
        for module in (os, shutil, io, builtins):
            stack.callback(vars(module).update, dict(vars(module)))
        stack.enter_context(mock.patch.object(file_calls, "_HAS_BEGUN", threading.Event()))
        stack.callback(file_calls.divert_to, None)
        file_calls.divert_to(files := PrivateFiles(private, Scope([private]), is_shared))
        yield files


def outcomes(steps):
    found = []
    for name, *paths in steps:
        try:
            ACTIONS[name](*paths)
            found.append(seen())
        except FileNotFoundError:
            found.append("not found")
    return found


@given(st.lists(STEPS, max_size=8), st.booleans(), st.booleans())
@settings(max_examples=300, derandomize=True, deadline=None)
def test_a_script_sees_what_it_would_alone_and_changes_no_earlier_file(steps, is_shared, is_preparing):
    with in_folder():
        expected = outcomes(steps)
    with in_folder():
        before = seen()
        with muted(is_shared) as files:
            files.is_preparing = is_preparing
            assert outcomes(steps) == expected
        after = seen()
    assert {name: after.get(name) for name in before} == before
    assert after == before or not is_shared


@pytest.mark.parametrize("mode", ["w", "w+", "a"])
def test_an_open_log_goes_on_after_its_true_rows(mode):
    """Another process of the machine has unmuted first."""
    with in_folder(), muted() as files, Path("log").open(mode) as log:
        log.write("replayed")
        open_files.flush()
        with file_calls.undiverted():
            files.unmute()
            with open_files.following(files):
                files.unmute()
        print(" goes on", end="", file=log, flush=True)
        assert Path("log").read_text() == "log goes on"


def test_private_files_follow_a_working_folder_that_has_moved(monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    old, new = tmp_path / "old", tmp_path / "new"
    old.mkdir()
    with muted() as files:
        with file_calls.undiverted():
            files.follow_working_folder(old)
        append(old / "log")
        files.is_replay = True
        append(old / "replayed")
        files.is_replay = False
        with file_calls.undiverted():
            files.follow_working_folder(old.rename(new))
        append(new / "log")
        assert (new / "log").read_text() == "moremore"
        with file_calls.undiverted():
            assert {each: files.is_true(each) for each in files.files()} == {new / "log": True, new / "replayed": False}


def test_another_program_may_fill_a_folder_anew():
    with in_folder(), muted():
        shutil.rmtree("out")
        Path("out").mkdir()
        subprocess.run("echo unpacked > out/data", shell=True, check=True)
        assert Path("out/data").read_text() == "unpacked\n"


def test_a_file_is_only_this_machines_until_another_changes_it():
    with in_folder(), muted(is_shared=False) as files:
        files.is_preparing = True
        Path("settings").write_text("ours")
        append("shared log")
        with file_calls.undiverted():
            assert not Path("shared log").exists()
            files.mark_own()
            assert not files.is_anothers(Path("settings").absolute(), since=0)
            append("settings")
            assert files.is_anothers(Path("settings").absolute(), since=0)


def test_a_file_from_a_replay_stays_false_until_it_is_written_anew():
    with in_folder(), muted() as files:
        files.is_replay = True
        for name in ("draft", "log", "last"):
            Path(name).write_text("false")
        files.is_replay = False
        Path("draft").replace("best")
        append("log")
        Path("last").write_text("true")
        assert [files.is_true(Path(name).absolute()) for name in ("best", "log", "last")] == [False, False, True]


@pytest.mark.parametrize("is_false", [False, True])
def test_what_follows_the_load_of_a_false_checkpoint_is_false(is_false):
    with in_folder(), muted() as files:
        files.doubts_loads = True
        files.is_replay = is_false
        Path("best").write_text("weights")
        files.is_replay = False
        Path("before").write_text("true")
        files.to_load(Path("best").absolute())
        Path("after").write_text("the best weights")
        assert [files.is_true(Path(name).absolute()) for name in ("before", "after")] == [True, not is_false]


@pytest.mark.parametrize(
    ("name", "is_result"),
    [
        *((name, True) for name in ("out/best.pt", "cached_model.pt", "/data/run/log.csv", "~/runs/log.csv")),
        *((name, False) for name in (".hf_cache/x.npy", "wandb/x", "x.lock", "/dev/null", "~/.netrc", "/tmp")),
        *((name, True) for name in ("../other", "/tmp/out/log.csv", "/var/tmp/model.pt", "/tmp/tmp_results/x")),
        *((name, False) for name in ("/tmp/ray/session/x", "/tmp/torchinductor_user/x.py")),
        *((name, True) for name in ("runs/kv_cache/best.pt", "cache_size=64/log.csv", "WandB/x")),
        *((name, False) for name in ("a/__pycache__/x.pyc", ".cache/a/x.bin")),
        ("../tmp0a1b2c3d/events.out.tfevents.1", True),
    ],
)
def test_caches_and_temporary_files_are_no_results(name, is_result, monkeypatch):
    monkeypatch.setenv("HOME", "/home/user")  # the real one may be a temporary folder
    with in_folder():
        assert (Path(name).expanduser().absolute() in Scope([])) == is_result


@pytest.mark.parametrize("folder", ["data_cache", "cache_dir", "cached_features", "runs/kv_cache"])
def test_what_may_be_a_shared_cache_only_gets_new_files_and_only_before_the_training(folder):
    with in_folder():
        Path(folder).mkdir(parents=True)
        Path(folder, "best.pt").write_text("the first machine's")
        with muted() as files:
            files.is_preparing = True
            Path(folder, "part").mkdir()
            Path(folder, "part/data.tmp").write_text("data")
            Path(folder, "part/data.tmp").replace(Path(folder, "part/data.npy"))
            Path(folder, "busy").touch()  # another machine may wait until it is gone
            Path(folder, "busy").unlink()
            Path(folder, "best.pt").write_text("ours")
            append(f"{folder}/log.csv")
            files.is_preparing = False
            Path(folder, "last.pt").write_text("ours")
            assert Path(folder, "best.pt").read_text() == Path(folder, "last.pt").read_text() == "ours"
        with chdir(folder):
            assert seen() == {"best.pt": "the first machine's", "part": True, "part/data.npy": "data"}


@pytest.mark.parametrize("name", ["x.lock", ".cache/x"])
def test_a_private_folder_holds_locks_and_caches_too(name):
    with in_folder():
        before = seen()
        with muted():
            (path := Path("hf_cache", name)).parent.mkdir(parents=True)
            path.write_text("ours")
            assert path.read_text() == "ours"
            path.unlink()
            assert not path.exists()
        assert seen() == before


def test_other_programs_find_the_temporary_files_of_a_muted_script():
    with (
        tempfile.TemporaryDirectory(prefix="parent-") as earlier,
        in_folder(),
        muted(),
        tempfile.TemporaryDirectory(prefix="build-") as folder,
        tempfile.NamedTemporaryFile(prefix="source-") as file,
    ):
        for path in (Path(earlier, "x"), Path(folder, "x"), Path(file.name)):
            path.write_text("written")
            assert subprocess.check_output(["cat", path]) == b"written"


def test_tmpdir_has_results_and_temporary_files_like_any_temporary_folder(monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    (results := tmp_path / "tmp_results").mkdir()
    earlier = Path(tempfile.mkdtemp())
    with in_folder(), muted(), tempfile.NamedTemporaryFile(delete=False) as file:
        paths = [earlier / "x", Path(tempfile.mkdtemp(), "x"), Path(file.name), results / "log", tmp_path / "log"]
        for path in paths:
            append(path)
    assert [path.exists() for path in paths] == [True, True, True, False, False]
