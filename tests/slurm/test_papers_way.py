"""The commands that reproduce a paper in docs/cluster.md, in their order, from an installed wheel in an empty folder.

They have the rehearsal's settings. The timing runs are shorter, and read Fashion-MNIST from a folder like ImageNet's.
"""

import gzip
import re
import shlex
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from commandline import content, environment
from PIL import Image
from slurm.waiting import until
from test_manual import ROOT, blocks

from distsgd.runner.runs import checkpoints

PAGE = (ROOT / "docs/cluster.md").read_text().partition("\n## Reproduce a paper")[2].partition("\n## ")[0]
*STEPS, REHEARSAL = blocks(r"\w*", PAGE)
FASHION = Path("/usr/share/datasets/fashion-mnist")
FOLDER = "dataset.root=images dataset.crop=28 dataset.resize=28 dataset.loader_processes=0 steps=40"


def write_images(root):
    for part, prefix, count in ("train", "train", 2560), ("val", "t10k", 500):
        pixels = gzip.decompress((FASHION / f"{prefix}-images-idx3-ubyte.gz").read_bytes())[16:]
        labels = gzip.decompress((FASHION / f"{prefix}-labels-idx1-ubyte.gz").read_bytes())[8:]
        for index, label in enumerate(labels[:count]):
            folder = root / part / f"n{label}"
            folder.mkdir(parents=True, exist_ok=True)
            Image.frombytes("L", (28, 28), pixels[784 * index : 784 * (index + 1)]).save(folder / f"{index}.JPEG")


def kill_tasks(run):
    """Kill the processes that train a run. They have its logs open."""
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            if any(Path(file.path).parent == run / "log" for file in process.open_files()):
                process.kill()


@pytest.fixture
def installed(tmp_path):
    """Install a wheel of the checkout, and return its folder."""
    pip = [sys.executable, "-m", "pip", "--quiet"]
    subprocess.run([*pip, "wheel", "--no-deps", "--no-build-isolation", "-w", tmp_path, ROOT], check=True)
    subprocess.run([*pip, "install", "--no-deps", "--target", tmp_path / "site", *tmp_path.glob("*.whl")], check=True)
    return tmp_path / "site"


@pytest.mark.slow
@pytest.mark.needs("fashion_mnist")
def test_from_one_command_to_the_figures_and_the_report(slurm, installed):
    def typed(line, settings=""):
        command, *words = shlex.split(line.replace("dataset.root=/data/imagenet", settings))
        variables = environment(PYTHONPATH=str(installed), DISTSGD_LAUNCHER="slurm")
        arguments = [installed / "bin" / command, *words]
        done = subprocess.run(arguments, cwd=slurm, env=variables, capture_output=True, text=True)
        print(f"$ {command} {shlex.join(words)}\n{done.stdout}{done.stderr}")
        assert done.returncode == 0
        return done.stdout + done.stderr

    timing, training, judging = (step.splitlines() for step in STEPS)
    write_images(slurm / "images")
    submitted, _, table = [typed(line, re.sub("dataset=.* model", f"{FOLDER} model", REHEARSAL)) for line in timing]
    assert "submitting 6 jobs: lenet on imagenet in images for 40 steps, on 2 to 4 nodes" in submitted
    assert "submitting" not in table
    assert "None of these runs has" not in table
    assert "a dataset of about 2,560 images" in table

    typed(training[0], f"{REHEARSAL} epochs=2")
    runs = [path.parent for path in slurm.glob("results/runs/sgp/paper/*/job.json")]
    [killed] = [run for run in runs if {"algorithm=sgp", "nodes=2"} <= {*(run / "overrides.txt").read_text().split()}]
    until(lambda: checkpoints.newest(killed), killed)
    kill_tasks(killed)
    saved = checkpoints.newest(killed)["step"]
    before = (killed / "rank-00000.jsonl").read_text().splitlines()[:saved]
    *_, table, _ = [typed(line, f"{REHEARSAL} epochs=2") for line in training[1:]]
    summaries = {run: content(run / "summary.json") for run in runs}
    assert [run for run in runs if summaries[run]["restarts"]] == [killed]
    assert (killed / "rank-00000.jsonl").read_text().splitlines()[:saved] == before  # these steps were not repeated
    assert re.search(r"epoch\s+top-1 +time", table)  # the headings take several lines
    for summary in summaries.values():
        assert summary["top1_workers_mean"] > 0.6
        assert f"{100 * summary['top1_workers_mean']:.2f}" in table
    assert len([*slurm.glob("results/figures/*.pdf")]) == 3

    report, claims = map(typed, judging)
    assert "dataset fashion_mnist dataset.train_samples=12800 (scale=paper: imagenet)" in report
    assert "nodes 2,4 (scale=paper: 4,32)" in (slurm / "results/reports/sgp-paper.html").read_text()
    assert (slurm / "paper/sgp-error_against_time.tex").exists()
    assert (slurm / "paper/sgp-scaling-time_per_iteration-nodes.pdf").read_bytes().startswith(b"%PDF")
    assert re.search(r"real runs are missing: algorithm=allreduce nodes=32", " ".join(claims.split()))
