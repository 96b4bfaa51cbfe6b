"""A small tree of real JPEG files in ImageNet's layout, read in this process and by loader processes."""

import multiprocessing
import os
import shutil
import signal
import time
from multiprocessing import forkserver, resource_tracker
from pathlib import Path

import pytest
import torch
from PIL import Image
from refusals import refused

from distsgd.runner.data.imagenet import ImageFolders, imagenet
from distsgd.runner.data.sampling import GlobalBatches, QueuedBatches
from distsgd.runner.errors import DataError
from distsgd.runner.machine.halting import SIGNALS

pytestmark = pytest.mark.usefixtures("one_thread")

CLASSES = ("n01440764", "n01443537", "n01484850")


@pytest.fixture(scope="module")
def tree(tmp_path_factory):
    """3 classes, 8 training and 4 test images each, of different sizes, one of them grey."""
    root = tmp_path_factory.mktemp("imagenet")
    stream = torch.Generator().manual_seed(0)
    for part, count in (("train", 8), ("val", 4)):
        for label, name in enumerate(CLASSES):
            folder = root / part / name
            folder.mkdir(parents=True)
            for i in range(count):
                size = (40 + 5 * i, 48)
                pixels = torch.randint(0, 256, (size[1], size[0], 3), dtype=torch.uint8, generator=stream)
                pixels[..., label] = 255  # the class's colour
                image = Image.fromarray(pixels.numpy())
                (image.convert("L") if i == 1 else image).save(folder / f"{name}_{i}.JPEG", quality=95)
    return root


def open_tree(tree, processes=0, **options):
    return imagenet(root=str(tree), crop=32, resize=36, loader_processes=processes, **options)


def drawn(data, draws, seed=0):
    sampler = GlobalBatches(data.train_labels, seed, 2, 4)
    batches = data.batches(sampler, 1, seed)
    found = [batches(draw) for draw in draws]
    batches.close()
    batches.close()
    return found


def assert_equal(one, other):
    for (x, y), (u, v) in zip(one, other, strict=True):
        assert torch.equal(x, u)
        assert torch.equal(y, v)


def test_sizes_labels_and_colours(tree):
    data = open_tree(tree)
    assert (data.shape, data.classes, data.train_size, data.test_size) == ((3, 32, 32), 3, 24, 12)
    assert data.train_labels.tolist() == [0] * 8 + [1] * 8 + [2] * 8
    (x, y), *rest = data.test_batches(20)
    assert not rest
    assert x.shape == (12, 3, 32, 32)
    assert x.dtype == torch.float32
    assert y.tolist() == [0] * 4 + [1] * 4 + [2] * 4
    colour = torch.tensor([i for i in range(12) if i % 4 != 1])  # all but the grey ones
    assert torch.equal(x[colour].mean((2, 3)).argmax(1), y[colour])


def test_parts_of_the_test_set(tree):
    data = open_tree(tree)
    parts = [batch for part in range(5) for batch in data.test_batches(2, part, 5)]
    ((x, y),) = data.test_batches(12)
    assert torch.equal(torch.cat([batch[0] for batch in parts]), x)
    assert torch.equal(torch.cat([batch[1] for batch in parts]), y)


def test_a_sample_looks_the_same_in_one_epoch_and_different_in_the_next(tree):
    data = open_tree(tree)
    narrow, wide = GlobalBatches(data.train_labels, 0, 8, 3), GlobalBatches(data.train_labels, 0, 1, 24)
    (x, y) = data.batches(wide, 0, seed=0)(0)
    for rank in range(8):
        assert torch.equal(data.batches(narrow, rank, seed=0)(0)[0], x[3 * rank : 3 * rank + 3])
    order = wide.indices(0, 0).argsort()
    later, _ = data.batches(wide, 0, seed=0)(1)
    later_order = wide.indices(0, 1).argsort()
    assert all(not torch.equal(a, b) for a, b in zip(x[order], later[later_order], strict=True))
    assert torch.equal(y[order], data.train_labels)


def test_the_global_generator_is_left_alone(tree):
    before = torch.get_rng_state()
    drawn(open_tree(tree), [0, 1])
    list(open_tree(tree).test_batches(4))
    assert torch.equal(before, torch.get_rng_state())


def test_without_augmentation_training_images_are_like_test_images(tree):
    data = open_tree(tree, augment=False)
    (x0, y0), (x1, y1) = drawn(data, [0, 1])
    assert_equal(drawn(data, [0, 1], seed=0), [(x0, y0), (x1, y1)])
    sampler = GlobalBatches(data.train_labels, 0, 1, 24)
    first, second = (data.batches(sampler, 0, seed)(0)[0] for seed in (0, 1))
    assert torch.equal(first, second)


def test_float64(tree):
    (x, _), *_ = open_tree(tree).to(dtype=torch.float64).test_batches(3)
    assert x.dtype == torch.float64


@pytest.mark.multiproc
def test_loader_processes_change_nothing_and_end(tree):
    """Read batches in order, out of order and for evaluation. No process is left afterwards."""
    draws = [0, 1, 2, 3, 7, 8, 2]  # an epoch has 3
    alone, helped = open_tree(tree), open_tree(tree, processes=2)
    assert_equal(drawn(alone, draws), drawn(helped, draws))
    assert_equal(list(alone.test_batches(5)), list(helped.test_batches(5)))
    deadline = time.monotonic() + 200
    while multiprocessing.active_children() and time.monotonic() < deadline:
        time.sleep(0.05)
    assert not multiprocessing.active_children()


@pytest.mark.multiproc
def test_batches_that_workers_take_from_one_another(tree):
    """The same loader processes return the right batches in any order, and end afterwards."""
    alone, helped = open_tree(tree), open_tree(tree, processes=2)
    queue = QueuedBatches(GlobalBatches(alone.train_labels, 0, 2, 3), 1)
    read, expected = (data.batches(queue, 0, seed=0) for data in (helped, alone))
    pids = set()
    for number in (0, 3, 4, 9, 2):
        assert_equal([read(number)], [expected(number)])
        pids |= {process.pid for process in multiprocessing.active_children()}
    assert len(pids) == 2
    read.close()
    assert not multiprocessing.active_children()


@pytest.mark.multiproc
def test_virtual_workers_share_the_loader_processes(tree):
    """Workers read in turn and evaluate in between. They get the same images as without loader processes."""
    alone, helped = open_tree(tree), open_tree(tree, processes=2)
    sampler = GlobalBatches(alone.train_labels, 0, 6, 2)
    expected = [alone.batches(sampler, rank, seed=0) for rank in range(6)]
    workers = [helped.batches(sampler, rank, seed=0) for rank in range(6)]
    for draw in range(3):
        for mine, others in zip(workers, expected, strict=True):
            assert_equal([mine(draw)], [others(draw)])
        assert_equal(list(helped.test_batches(5)), list(alone.test_batches(5)))
        assert len(multiprocessing.active_children()) == 2
    for each in workers[1:]:
        each.close()
    assert_equal([workers[0](3)], [expected[0](3)])
    workers[0].close()
    assert not multiprocessing.active_children()


def leave_open(root):
    """Act as a training process that exits without closing its batches."""
    data = open_tree(root, processes=1)
    batches = data.batches(GlobalBatches(data.train_labels, 0, 1, 4), 0, seed=0)
    batches(0)
    leave_open.batches = batches


@pytest.mark.slow
@pytest.mark.multiproc
def test_a_process_ends_though_nobody_has_closed_its_batches(tree):
    process = multiprocessing.get_context("forkserver").Process(target=leave_open, args=(tree,))
    process.start()
    process.join(120)
    try:
        assert process.exitcode == 0
    finally:
        process.kill()


@pytest.mark.multiproc
def test_a_loader_process_that_is_killed_is_told(tree):
    data = open_tree(tree, processes=2)
    batches = data.batches(GlobalBatches(data.train_labels, 0, 1, 4), 0, seed=0)
    batches(0)
    multiprocessing.active_children()[0].kill()
    with refused("dataset.loader_processes", 2, mentions=("killed", "fewer"), kind=DataError):
        list(map(batches, range(1, 50)))
    batches.close()
    assert not multiprocessing.active_children()


@pytest.mark.multiproc
def test_loader_processes_ignore_interrupts(tree):
    """Ctrl-C reaches the whole process group, but the loaders keep running until they are closed."""
    data = open_tree(tree, processes=1)
    batches = data.batches(GlobalBatches(data.train_labels, 0, 1, 4), 0, seed=0)
    batches(0)
    (loader,) = multiprocessing.active_children()
    os.kill(loader.pid, signal.SIGINT)
    for draw in range(1, 12):
        batches(draw)
    assert loader.is_alive()
    batches.close()


def train(root, pipe):
    """Act as a training process with its own session, fork server and resource tracker."""
    os.setsid()
    for inherited in (forkserver._forkserver, resource_tracker._resource_tracker):
        type(inherited).__init__(inherited)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    SIGNALS.watch(signal.SIGUSR2, signal.SIGTERM)
    data = open_tree(root, processes=1)
    batches = data.batches(GlobalBatches(data.train_labels, 0, 1, 4), 0, seed=0)
    batches(0)
    pipe.send(multiprocessing.active_children()[0].pid)
    pipe.recv()
    for draw in range(1, 20):
        batches(draw)
    pipe.send("finished")
    batches.close()


@pytest.fixture
def training(tree):
    """Yield a training process, a pipe to it, and the process id of its loader."""
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("forkserver").Process(target=train, args=(tree, theirs))
    process.start()
    theirs.close()
    yield process, ours, ours.recv()
    process.kill()
    process.join()


@pytest.mark.slow
@pytest.mark.multiproc
def test_a_warning_to_all_processes_of_a_job_leaves_the_loaders_alone(training):
    process, pipe, _ = training
    for number in (signal.SIGUSR2, signal.SIGTERM):
        os.killpg(process.pid, number)
    time.sleep(0.5)
    pipe.send("continue")
    assert pipe.recv() == "finished"
    process.join(120)
    assert process.exitcode == 0


@pytest.mark.slow
@pytest.mark.multiproc
def test_loader_processes_end_when_their_training_process_is_killed(training):
    process, _, pid = training
    loader = Path("/proc", str(pid))
    assert loader.exists()
    process.kill()
    deadline = time.monotonic() + 200
    while loader.exists() and time.monotonic() < deadline:
        time.sleep(0.05)
    assert not loader.exists()


def test_an_unreadable_image_is_named(tree, tmp_path):
    root = tmp_path / "copy"
    shutil.copytree(tree, root)
    broken = root / "val" / CLASSES[1] / f"{CLASSES[1]}_2.JPEG"
    broken.write_bytes(broken.read_bytes()[:200])
    with refused("dataset.root", mentions=(broken, "as an image"), kind=DataError):
        list(open_tree(root).test_batches(4))


@pytest.mark.parametrize(
    ("damage", "facts"),
    [
        (lambda root: shutil.rmtree(root), ("not exist", "train/<class>/")),
        (lambda root: shutil.rmtree(root / "val"), ("no val/", "val/<class>/")),
        (lambda root: [shutil.rmtree(f) for f in (root / "train").iterdir()], ("no class", "train/<class>/")),
        (lambda root: shutil.rmtree(root / "val" / CLASSES[2]), f"only train/ has {CLASSES[2]}"),
        (lambda root: [f.unlink() for f in (root / "train" / CLASSES[0]).iterdir()], f"{CLASSES[0]} has no image"),
    ],
    ids=["root", "val", "empty", "class", "images"],
)
def test_a_wrong_tree_is_refused_before_images_are_listed(tree, tmp_path, damage, facts):
    root = tmp_path / "copy"
    shutil.copytree(tree, root)
    damage(root)
    with refused("dataset.root", root, mentions=facts, kind=DataError):
        open_tree(root)


def test_a_class_without_images_is_refused_when_they_are_listed(tree, tmp_path):
    root = tmp_path / "copy"
    shutil.copytree(tree, root)
    for file in (root / "train" / CLASSES[1]).iterdir():
        file.unlink()
    with refused("dataset.root", root, mentions=CLASSES[1], kind=DataError):
        _ = open_tree(root).train_size


@pytest.mark.parametrize(("key", "value"), [("crop", 0), ("resize", 31), ("loader_processes", -1)])
def test_numbers_out_of_range_are_refused(tree, key, value):
    with refused(f"dataset.{key}", value):
        imagenet(root=str(tree), **{"crop": 32, "resize": 36, "loader_processes": 0, key: value})


def test_a_subclass_can_change_the_labels_the_batches_and_the_size(tree):
    class Changed(ImageFolders):
        train_labels = property(lambda self: torch.full((self.train_size,), 7))
        test_size = property(lambda _: 5)

        def finish(self, pixels, labels):
            return pixels, labels

    data = Changed(tree, augment=False, crop=32, resize=36, loader_processes=0)
    x, y = data.batches(GlobalBatches(data.train_labels, 0, 1, 4), 0, seed=0)(0)
    assert (x.dtype, y.tolist()) == (torch.uint8, [7] * 4)
    assert [(x.dtype, len(y)) for x, y in data.test_batches(4)] == [(torch.uint8, 4), (torch.uint8, 1)]
