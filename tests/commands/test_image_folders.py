"""Train on typical image folders from the command line."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
from commandline import BIN, PATIENCE_S, SMALL, Done, content, environment, runs, the_run, type_in
from PIL import Image

IMAGES = ("dataset=imagenet", "dataset.crop=16", "dataset.resize=20", "batch_size=2", "nodes=2", *SMALL)


def make(root: Path, names: tuple[str, ...] = ("dark", "light"), white: int = 255, inside: str = "") -> Path:
    """Write grey images with a different brightness for each class."""
    for part, count in (("train", 8), ("val", 4)):
        for label, name in enumerate(names):
            folder = root / part / name / inside
            folder.mkdir(parents=True)
            for number in range(count):
                pixels = np.random.default_rng([count, number]).integers(60, 90, (24, 24)) + 80 * label
                wide = white > 255
                Image.fromarray((pixels * (white // 255)).astype(np.uint16 if wide else np.uint8)).save(
                    folder / f"{number}.png"
                )
    return root


@pytest.mark.slow
def test_pictures_of_16_bits_a_folder_deeper_beside_clutter_are_learnt(tmp_path: Path) -> None:
    """Virtual workers use loader processes, and these end with the run."""
    root = make(tmp_path / "images", white=65535, inside="images")
    for part in ("train", "val"):
        shutil.copytree(root / part / "dark/images", root / part / ".ipynb_checkpoints")
    (root / "train/dark/images/._0.png").write_bytes(b"\0\5\x16\7")
    learning = ("optimizer.lr=0.05", "schedule=constant", "dataset.loader_processes=2", "dataset.root=images")
    done = type_in(*IMAGES, *learning, "launcher=simulated", "cluster=laptop", cwd=tmp_path)
    assert done.status == 0, done.stderr
    assert "top-1 100.00 %" in done.lines[-1]


@pytest.mark.multiproc
@pytest.mark.slow
def test_pictures_need_no_shared_memory(tmp_path: Path) -> None:
    """A container has 64 MB of shared memory, and one evaluation batch can be larger."""
    make(tmp_path / "images")
    small = "mount -t tmpfs -o size=256k tmpfs /dev/shm"
    private = ("unshare", "--user", "--map-root-user", "--mount", "sh", "-c")
    if failed := subprocess.run([*private, small], capture_output=True, text=True).stderr.strip():
        pytest.skip(f"no private mounts here: {failed}")
    large = ("dataset.crop=160", "dataset.resize=160")  # 77 kB each
    typed = (str(BIN / "run-experiment"), *IMAGES, *large, "dataset.root=images", "dataset.loader_processes=2")
    command = [*private, f'{small} && exec "$@"', "-", *typed, "launcher=local"]
    done = subprocess.run(command, cwd=tmp_path, env=environment(), timeout=PATIENCE_S, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert content(the_run(tmp_path) / "summary.json")["dataset"] == "imagenet"


def test_two_folders_are_two_runs(tmp_path: Path, here: Callable[..., Done]) -> None:
    make(tmp_path / "flowers", ("rose", "tulip"))
    make(tmp_path / "birds", ("crow", "owl"))
    done = here("-m", *IMAGES, "dataset.root=flowers,birds", "launcher=local", "dry_run=true")
    assert done.status == 0, done.stderr
    folders = {word for word in done.stdout.split() if "results/runs/allreduce/" in word}
    assert len(folders) == 2


def test_in_a_small_folder_it_is_told_before_the_run(tmp_path: Path, here: Callable[..., Done]) -> None:
    picture = make(tmp_path / "images") / "train/dark/3.png"
    picture.write_bytes(picture.read_bytes()[: picture.stat().st_size // 2])
    done = here(*IMAGES, "dataset.root=images")
    assert done.status == 2
    assert "train/dark/3.png cannot be read as an image" in done.stderr
    assert len(done.stderr.splitlines()) == 1
    assert not runs(tmp_path)


@pytest.mark.slow
def test_a_folder_is_packed_checked_and_trained_on(tmp_path: Path) -> None:
    root = make(tmp_path / "images")
    first, again = (
        type_in("pack", each, "--size=20", cwd=tmp_path, command="experiments") for each in ("images/", str(root))
    )
    assert (first.status, again.status) == (0, 0), first.stderr + again.stderr
    assert ["up to date" in each.stdout for each in (first, again)] == [False, True]
    shutil.rmtree(root)
    learning = ("optimizer.lr=0.05", "schedule=constant", first.stdout.split()[-1])
    done = type_in(*IMAGES, *learning, "launcher=simulated", "cluster=laptop", cwd=tmp_path)
    assert "top-1 100.00 %" in done.lines[-1], done.stderr
    assert content(the_run(tmp_path) / "summary.json")["data"] == "images.packed"
