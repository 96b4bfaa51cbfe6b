"""Runs of the second release on a user's text: right ones are found and continued, wrong ones are made again."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from releases import SECOND, numbers, unpack
from typed import said

from distsgd.runner import experiments
from distsgd.runner.main import main
from distsgd.runner.runs.folder import RunFolder

pytestmark = [pytest.mark.multiproc, pytest.mark.slow]

LINE = (
    *("algorithm=diloco", "algorithm.period=2", "compression=sign", "nodes=2", "launcher=local", "device=cpu"),
    *("dataset=text", "dataset.length=16", "model=gpt", "model.layers=1", "model.width=16"),
    *("batch_size=2", "steps=8", "checkpoint_every=5"),
)
OWN = """
from distsgd.runner.data.text import text

def based(root, length, held_out, vocabulary, tokenizer, train_samples, test_samples):
    return text(root=root)

def own(column):
    return text(root="plain.txt")
"""


def test_right_runs_are_found_and_continued_and_wrong_ones_are_made_again(tmp_path, monkeypatch):
    release = {"env": unpack(SECOND, tmp_path / "release"), "text": True}
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    Path("split").mkdir()
    for name in ("plain.txt", "split/train.txt", "split/valid.txt"):
        Path(name).write_text("".join(f"Line {number} of {name}.\n" for number in range(1000)))
    Path("mine.py").write_text(OWN)
    Path("conf/dataset").mkdir(parents=True)
    Path("conf/dataset/based.yaml").write_text("defaults: [text]\n_target_: mine.based\nroot: plain.txt\n")
    Path("conf/dataset/own.yaml").write_text("_target_: mine.own\ncolumn: text\n")
    own = ("-m", "dataset=based,own", "model=gpt", "launcher=local", "dry_run=true", "--config-dir", "conf")
    subprocess.check_output([sys.executable, "-m", "distsgd", "-m", *LINE, "dataset.root=plain.txt,split"], **release)
    before, now = (
        subprocess.check_output([sys.executable, "-m", "distsgd", *own], **how) for how in (release, {"text": True})
    )
    assert len(folders := re.findall(r"results/runs/\S+", before)) == 2
    based, with_input = re.findall(r"results/runs/\S+", now)  # `own` reads a file that no setting names
    assert [based, with_input.rpartition("-")[0]] == folders

    found = said(main, *LINE, "dataset.root=plain.txt")
    assert "already finished" in found
    [run] = [run for run in Path("results/runs/diloco").glob("*/") if str(run) in found]
    whole = numbers(run)
    (run / "summary.json").unlink()
    RunFolder(run).write_state("running")
    assert "from step 5" in said(main, *LINE, "dataset.root=plain.txt")
    assert numbers(run) == whole

    assert "made again, because validation files" in said(main, *LINE, "dataset.root=split")
    Path("other.txt").write_text(Path("plain.txt").read_text().upper())
    assert "made again" not in said(main, *LINE, "dataset.root=other.txt")
    assert said(experiments.main, "table", "--format", "csv").count("before correction text_split") == 1
