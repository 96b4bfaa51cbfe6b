"""Measure how fast images are read, how that scales, and whether the readers train equally well.

    python scripts/benchmark_images.py [scale] [speed] [learning] [--folder /tmp] > results/speed/images.txt

speed     Images per CPU second, beside torchvision's ImageFolder and DataLoader. The readers take turns. Each has one
          loader process, and the time of the loader and of the training process both count.
scale     Time and memory for up to 1.3 million tiny images. This needs 1 GB of disk, and hard links.
learning  Top-1 and loss of a small network after training with each reader.

All images are made up. Times are CPU seconds. Other work on the machine slows all readers, so compare ratios.
"""

from __future__ import annotations

import argparse
import io
import itertools
import multiprocessing
import os
import platform
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from pathlib import Path
from statistics import mean, median, stdev
from typing import Any

import numpy as np
import PIL
import torch
import torchvision
from PIL import Image
from torch import nn
from torch.utils.data import DataLoader, RandomSampler
from torchvision import transforms

from distsgd.runner.data.files import found_whole
from distsgd.runner.data.imagenet import ImageFolders, imagenet
from distsgd.runner.data.packing import Packer
from distsgd.runner.data.sampling import GlobalBatches
from distsgd.runner.machine.memory import keep_freed_memory

BATCH, TURN, ROUNDS = 64, 8, 7  # images in a batch, batches in a turn, turns of each reader
COUNTS = (13_000, 130_000, 1_300_000)
SEEDS, EPOCHS = 5, 4
MEAN, STD = (0.485, 0.456, 0.406), (0.229, 0.224, 0.225)


def photo(random: np.random.Generator, width: int, height: int) -> Image.Image:
    """Return noise with the spectrum of a photo: most detail is coarse, and the colours are smoother still."""
    frequency = np.hypot(np.fft.fftfreq(height)[:, None], np.fft.rfftfreq(width)) + 0.005
    planes = []
    for slope, contrast in ((1.59, 48), (1.8, 18), (1.8, 18)):
        plane = np.fft.irfft2(np.fft.rfft2(random.normal(size=(height, width))) / frequency**slope, (height, width))
        planes.append(Image.fromarray((128 + contrast * plane / plane.std()).clip(0, 255).astype(np.uint8)))
    return Image.merge("YCbCr", planes).convert("RGB")


def write(root: Path, classes: int, counts: tuple[int, int], draw: Callable[[int, int], Image.Image]) -> None:
    for (part, count), label in itertools.product(zip(("train", "val"), counts, strict=True), range(classes)):
        (folder := root / part / str(label)).mkdir(parents=True)
        for number in range(count):
            draw(label, number).save(folder / f"{number}.jpg", quality=90)


def readers(root: Path, size: int) -> dict[str, dict[str, Any]]:
    """Pack the folder in both ways. Return the settings of each reader."""
    found: dict[str, dict[str, Any]] = {"folder, reader=pillow": {"root": str(root), "reader": "pillow"}}
    found["folder"] = {"root": str(root)}
    for name, decoded in (("packed", False), ("packed, decoded", True)):
        Packer(root, path := root.with_name(f"{name}.packed"), size, decoded).write()
        found[name] = {"root": str(path)}
    return found


def loaders() -> tuple[float, bool]:
    """Return the CPU seconds of this process's children, and whether any of them is running or waits for a core."""
    tasks = [task for child in multiprocessing.active_children() for task in Path(f"/proc/{child.pid}/task").iterdir()]
    is_busy = any((task / "stat").read_text().rpartition(")")[2].split()[0] != "S" for task in tasks)
    return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks) / 1e9, is_busy


def plain_batches(root: Path, floats: bool) -> Iterator[Any]:
    steps = [transforms.RandomResizedCrop(224), transforms.RandomHorizontalFlip()]
    steps += [transforms.ToTensor(), transforms.Normalize(MEAN, STD)] if floats else [transforms.PILToTensor()]
    data = torchvision.datasets.ImageFolder(root / "train", transforms.Compose(steps))
    return iter(DataLoader(data, BATCH, sampler=RandomSampler(data, num_samples=10**6), num_workers=1))


def our_batches(settings: dict[str, Any], floats: bool) -> Iterator[Any]:
    data = imagenet(**settings, loader_processes=1)
    if not floats:
        data = data.scaling_on_device() if data.can_scale_on_device else data
        vars(data)["finish"] = lambda pixels, labels: (pixels, labels)  # the GPU would do the rest
    with closing(data.batches(GlobalBatches(data.train_labels, 0, 1, BATCH), 0, 0)) as batches:
        yield from map(batches, itertools.count())


def rate(batches: Iterator[Any]) -> float:
    """Return images per CPU second. The loader's queue is full before and after, so all its work is counted."""
    before = loaders()[0] + time.process_time()
    for _ in range(TURN):
        next(batches)
    waiting, last = time.thread_time(), 0.0
    while (now := loaders()) != (last, False):
        last = now[0]
        time.sleep(0.1)
    return TURN * BATCH / (last + time.process_time() - (time.thread_time() - waiting) - before)


def speed(scratch: Path) -> None:
    keep_freed_memory()  # as in a training process; the plain loader inherits it
    random, root = np.random.default_rng(0), scratch / "photos"
    write(root, 4, (64, 1), lambda _, number: photo(random, *((375, 500) if number % 4 == 3 else (500, 375))))
    ours, sizes = readers(root, 256), [path.stat().st_size for path in root.rglob("*.jpg")]
    packed = (Path(ours[name]["root"]).stat().st_size / len(sizes) / 1e3 for name in ("packed", "packed, decoded"))
    print(
        f"\nImages per CPU second. JPEGs of 500x375 and {mean(sizes) / 1e3:.0f} kB, crops of 224, batches of {BATCH}."
    )
    print(
        "An image takes {:.0f} kB packed and {:.0f} kB decoded.".format(*packed),
        f"Medians of {ROUNDS} turns, and their range.",
    )
    for floats, title in ((True, "all on the CPU"), (False, "the CPU's part, beside a GPU")):
        streams = {"ImageFolder + DataLoader": plain_batches(root, floats)}
        streams |= {name: our_batches(settings, floats) for name, settings in ours.items()}
        if not floats:
            for name in [*ours][1:]:
                streams[f"{name}, reader=cpu"] = our_batches(ours[name] | {"reader": "cpu"}, floats)
        rounds = np.array([[rate(each) for each in streams.values()] for _ in range(1 + ROUNDS)])[1:]
        print(f"\n{title:34}{'images/s':>9}  times the first row")
        for name, rates, gains in zip(streams, rounds.T, rounds.T / rounds[:, 0], strict=True):
            print(
                f"{name:34}{median(rates):9,.0f}  {median(gains):.2f} ({min(gains):.2f} to {max(gains):.2f})",
                flush=True,
            )
        streams.clear()  # this ends the loaders


def link_images(root: Path, count: int) -> None:
    """Make 1,000 classes with ImageNet's names. Their images are hard links to one JPEG of 8x8 pixels per class."""
    photo(np.random.default_rng(0), 8, 8).save(content := io.BytesIO(), "JPEG")
    for label in range(1000):
        for part in ("train", "val"):
            (root / part / f"n{label:08}").mkdir(parents=True)
        (first := root / "val" / f"n{label:08}" / "0.JPEG").write_bytes(content.getvalue())
        for number in range(1, count // 1000):
            os.link(first, f"{root}/train/n{label:08}/n{label:08}_{number}.JPEG")


def memory(key: str) -> float:
    return int(dict(line.split(":") for line in Path("/proc/self/status").read_text().splitlines())[key][:-2]) / 2**10


def measured(task: str, root: Path) -> tuple[float, float]:
    """Do one task in a new process. Return its CPU seconds, and how many MiB its peak memory grew."""
    path, start, before = root.with_suffix(".packed"), time.process_time(), memory("VmRSS")
    if task == "pack":
        Packer(root, path, 256, decoded=False).write()
    elif task == "pack again":
        assert Packer(root, path, 256, decoded=False).why_outdated() is None
    else:
        found_whole.set(task != "launch, packed")
        data = imagenet(root=str(root if task == "rank, folder" else path), crop=8, resize=8, loader_processes=0)
        batches = data.batches(GlobalBatches(data.train_labels, 0, 1, BATCH), 0, 0)
        for draw in range(10):
            batches(draw)
    return time.process_time() - start, memory("VmHWM") - before


def scale(scratch: Path) -> None:
    tasks = ("pack", "pack again", "launch, packed", "rank, packed", "rank, folder")
    print("\nCPU seconds and growth of the peak memory, with mapped pages. `pack again` checks every image.")
    print("`launch` checks the file against the folder. `rank` opens the data and reads ten batches.\n")
    print(f"{'images':>9}" + "".join(f"{task:>19}" for task in tasks))
    for count in COUNTS:
        with tempfile.TemporaryDirectory(dir=scratch) as folder:
            link_images(root := Path(folder) / "tiny", count)
            results = []
            for task in tasks:
                with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
                    results.append(pool.submit(measured, task, root).result())
        print(f"{count:9,}" + "".join(f"{seconds:8.1f} s {mib:4.0f} MiB" for seconds, mib in results), flush=True)


def stripes(random: np.random.Generator, label: int) -> Image.Image:
    """Draw upright or level, narrow or wide stripes on noise. The widths overlap, so no model is always right."""
    angle, period = random.normal(label % 2 * np.pi / 2, 0.2), random.lognormal(np.log((8, 16)[label // 2]), 0.25)
    y, x = np.mgrid[:60, :80]
    wave = 40 * np.sin(2 * np.pi * ((x * np.cos(angle) + y * np.sin(angle)) / period + random.random()))
    return Image.fromarray((random.normal(128, 30, (60, 80, 3)) + wave[..., None]).clip(0, 255).astype(np.uint8))


def trained(data: ImageFolders, seed: int) -> tuple[float, float]:
    """Train a small convolutional network. Return its top-1 in percent and its loss on the validation images."""
    torch.manual_seed(seed)
    blocks = ((nn.Conv2d(a, b, 3, 2, 1), nn.BatchNorm2d(b), nn.ReLU()) for a, b in itertools.pairwise((3, 8, 16, 16)))
    model = nn.Sequential(*itertools.chain(*blocks), nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(16, data.classes))
    sampler = GlobalBatches(data.train_labels, seed, 1, 32)
    optimizer, steps = torch.optim.Adam(model.parameters()), EPOCHS * sampler.iterations_per_epoch
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.02, total_steps=steps)
    for x, y in map(data.batches(sampler, 0, seed), range(steps)):
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()
        schedule.step()
    [(x, y)] = data.test_batches(data.test_size)
    scores = model.eval()(x)
    return 100 * (scores.argmax(1) == y).float().mean().item(), nn.functional.cross_entropy(scores, y).item()


def learning(scratch: Path) -> None:
    random, root = np.random.default_rng(0), scratch / "stripes"
    write(root, 4, (200, 125), lambda label, _: stripes(random, label))
    print(f"\nFour classes of stripes: 800 + 500 JPEGs of 80x60, packed at 37, crops of 32, {EPOCHS} epochs.")
    print(f"Mean and standard deviation of {SEEDS} seeds.\n\n{'':24}{'top-1 (%)':>12}{'loss':>17}")
    every = {name: imagenet(**each, crop=32, resize=37, loader_processes=0) for name, each in readers(root, 37).items()}
    for name, data in (every | {"packed, as with a GPU": every["packed"].scaling_on_device()}).items():
        top1, loss = zip(*(trained(data, seed) for seed in range(SEEDS)), strict=True)
        print(f"{name:24}{mean(top1):6.1f} ± {stdev(top1):.1f}{mean(loss):9.3f} ± {stdev(loss):.3f}", flush=True)


def main() -> None:
    parts = {part.__name__: part for part in (scale, speed, learning)}  # `scale` needs an unused heap
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", help="all by default")
    parser.add_argument("--folder", type=Path, default=None)
    arguments = parser.parse_args()
    if unknown := {*arguments.parts} - {*parts}:
        parser.error(f"{min(unknown)} is not one of {', '.join(parts)}")
    torch.set_num_threads(1)
    models = [
        line.partition(": ")[2] for line in Path("/proc/cpuinfo").read_text().splitlines() if "model name" in line
    ]
    versions = f"torch {torch.__version__}, torchvision {torchvision.__version__}, Pillow {PIL.__version__}"
    print(f"{models[0] if models else platform.machine()}, {versions}", flush=True)
    for name in arguments.parts or parts:
        with tempfile.TemporaryDirectory(dir=arguments.folder) as scratch:
            parts[name](Path(scratch))


if __name__ == "__main__":
    main()
