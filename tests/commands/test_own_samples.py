"""Your own table or flat folder of images, from the command to the result."""

from pathlib import Path

import pytest
from commandline import SMALL, type_in
from PIL import Image

TABLE = """
import numpy as np
from distsgd.runner.data.dataset import InMemory

def table():
    labels = np.arange(600) % 3
    rows = np.random.rand(600, 3) * [0.002, 90, 1e5]
    rows[:, 0] += labels / 100
    return InMemory((rows[99:], labels[99:]), (rows[:99], labels[:99]), classes=3)
"""
WATCHED = """
import multiprocessing
from distsgd.algorithms.stepwise import Stepwise

class Watched(Stepwise):
    async def step(self, worker, s):
        assert len(multiprocessing.active_children()) == 1
        s.x = worker.descend(s.x, await worker.gradient(s.x))
"""
LEARNING = ("model=mlp", "batch_size=4", "optimizer.lr=0.02", "schedule=constant", *SMALL)


def test_a_table_with_columns_of_any_scale_is_learnt(tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(TABLE)
    done = type_in(
        "dataset._target_=mine.table", "nodes=2", "gpus_per_node=1", "launcher=simulated", *LEARNING, cwd=tmp_path
    )
    assert done.status == 0, done.stderr
    assert "top-1 100.00 %" in done.lines[-1]


@pytest.mark.slow
@pytest.mark.multiproc
def test_a_flat_folder_is_learnt_and_its_loader_runs_before_the_first_step(tmp_path: Path) -> None:
    for name, grey in (("dark", 30), ("light", 200)):
        (tmp_path / "images" / name).mkdir(parents=True)
        for number in range(20):
            Image.new("L", (8, 8), grey + number).save(tmp_path / "images" / name / f"{number}.png")
    (tmp_path / "mine.py").write_text(WATCHED)
    data = "dataset=imagenet dataset.root=images dataset.crop=8 dataset.resize=8 dataset.loader_processes=1"
    done = type_in(
        *data.split(), "algorithm._target_=mine.Watched", "nodes=1", "launcher=local", *LEARNING, cwd=tmp_path
    )
    assert done.status == 0, done.stderr
    assert "training on 36 images and holding out 4" in done.stdout
    assert "top-1 100.00 %" in done.lines[-1]
