"""Files reach node 0 whole and once, and settings keep no secret."""

import shutil

import pytest
from harness import configure

from distsgd.core.meeting.blobs import write_blob
from distsgd.core.meeting.folder import Folder
from distsgd.core.meeting.store import as_json
from distsgd.runner.errors import ConfigError
from distsgd.runner.launchers import shipping
from distsgd.runner.launchers.gate import compared, differences

SECRET = "5f1d0c6e8a7b49d2b3c4e5f60718293a"


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.setattr(shipping, "CHUNK", 8)
    for node in (0, 1):
        (tmp_path / f"{node}/run/log").mkdir(parents=True)
    return [shipping.Shipping(Folder(tmp_path / "place"), tmp_path / f"{n}/run", range(n, n + 1)) for n in (0, 1)]


def test_lines_arrive_once_whatever_is_lost(nodes):
    first, second = nodes

    def shipped(disk, text):
        second.run.rows_file(1).write_text(text)
        second.send(disk)
        first.receive()
        return first.run.rows_file(1).read_text()

    assert shipped("a", "one\ntwo\nthree\nfo") == "one\ntwo\nthree\n"
    shutil.rmtree(first.store.path)
    assert shipped("a", "one\ntwo\nthree\nfour\n") == "one\ntwo\nthree\nfour\n"
    assert shipped("b", "nine\n") == "one\ntwo\nthree\nfour\nnine\n"
    first.forget_received()
    first.store.delete("run/files/b-rank-00001.jsonl-0")
    with pytest.raises(OSError, match="missing"):
        first.receive()
    assert shipped("b", "nine\n") == "one\ntwo\nthree\nfour\nnine\n"


def test_only_the_files_of_other_ranks_and_the_result_are_taken(nodes, tmp_path):
    first, names = nodes[0], ["../rank-00001.jsonl", str(tmp_path / "0/outside"), "config.yaml", "rank-00000.jsonl"]
    first.store.put("run/files/a.json", as_json(dict.fromkeys(names, 1)))
    write_blob(first.store, "run/result", [as_json(dict.fromkeys([*names, "summary.json"], "{}"))])
    first.receive()
    first.share_result()
    assert [path for path in (tmp_path / "0").rglob("*") if path.is_file()] == [first.run.summary_file]


def test_other_code_and_data_are_named_but_paths_are_not():
    config = configure()
    moved = config | {"results_dir": "there", "dataset": {**config.dataset, "root": "there"}}
    assert not differences(compared(config), compared(moved))
    found = differences(compared(config), compared(config | {"code": "abc", "data_fingerprint": "def"}))
    assert "your code is null here and abc there" in found
    assert "the data is null here and def there" in found


@pytest.mark.parametrize("line", ["export DISTSGD_SECRET=short", "export KEY=${oc.env:DISTSGD_SECRET}"])
def test_a_setting_that_holds_the_secret_is_refused(line, monkeypatch):
    monkeypatch.setenv("DISTSGD_SECRET", SECRET)
    with pytest.raises(ConfigError, match=r"^launcher.setup: holds a secret") as raised:
        configure("launcher=slurm", f"launcher.setup=['{line}']")
    assert SECRET not in str(raised.value)


def test_tcp_is_never_unprotected(monkeypatch):
    typed = "launcher=local", "launcher.rendezvous=tcp://127.0.0.1:29500"
    monkeypatch.delenv("DISTSGD_SECRET", raising=False)
    with pytest.raises(ConfigError, match="needs the environment variable DISTSGD_SECRET"):
        configure(*typed)
    monkeypatch.setenv("DISTSGD_SECRET", SECRET)
    with pytest.raises(ConfigError, match="gloo, which takes no secret"):
        configure(*typed, "algorithm=adpsgd")
