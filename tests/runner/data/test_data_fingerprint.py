"""A data fingerprint depends on content, not on location or compression. Published data have none."""

import gzip
import shutil

import numpy as np
import pytest
import torch
from PIL import Image
from refusals import refused

from distsgd.runner.data import fashion_mnist as fashion
from distsgd.runner.data.cifar import BINARY, PYTHON
from distsgd.runner.data.dataset import InMemory
from distsgd.runner.data.digits import digits
from distsgd.runner.data.fingerprint import of_content, of_tensors
from distsgd.runner.data.idx_files import FILES, UNPACKED
from distsgd.runner.data.imagenet import imagenet
from distsgd.runner.data.synthetic import synthetic
from distsgd.runner.errors import DataError

# SHA-256 of the authors' files, as several projects check them.
CIFAR = {
    BINARY["cifar10"]: (
        (30730000, "cee916563c9f80d84e3cc88e17fdc0941787f1244f00a67874d45b261883ada5"),
        (30730000, "a591ca11fa1708a91ee40f54b3da4784ccd871ecf2137de63f51ada8b3fa57ed"),
        (30730000, "bbe8596564c0f86427f876058170b84dac6670ddf06d79402899d93ceea26f67"),
        (30730000, "014e562d6e23c72197cc727519169a60359f5eccd8945ad5a09d710285ff4e48"),
        (30730000, "755304fc0b379caeae8c14f0dac912fbc7d6cd469eb67a1029a08a39453a9add"),
        (30730000, "8e2eb146ae340b09e24670f29cabc6326dba54da8789dab6768acf480273f65b"),
    ),
    PYTHON["cifar10"]: (
        (31035704, "54636561a3ce25bd3e19253c6b0d8538147b0ae398331ac4a2d86c6d987368cd"),
        (31035320, "766b2cef9fbc745cf056b3152224f7cf77163b330ea9a15f9392beb8b89bc5a8"),
        (31035999, "0f00d98ebfb30b3ec0ad19f9756dc2630b89003e10525f5e148445e82aa6a1f9"),
        (31035696, "3f7bb240661948b8f4d53e36ec720d8306f5668bd0071dcb4e6c947f78e9682b"),
        (31035623, "d91802434d8376bbaeeadf58a737e3a1b12ac839077e931237e0dcd43adcb154"),
        (31035526, "f53d8d457504f7cff4ea9e021afcf0e0ad8e24a91f3fc42091b8adef61157831"),
    ),
    BINARY["cifar100"]: (
        (153700000, "f31298fc616915fa142368359df1c4ca2ae984d6915ca468b998a5ec6aeebf29"),
        (30740000, "d8b1e6b7b3bee4020055f0699b111f60b1af1e262aeb93a0b659061746f8224a"),
    ),
    PYTHON["cifar100"]: (
        (155249918, "735e79b04f092ca3d2e6d07f368c0a7d70d48c48d28865950cc24454cf45129b"),
        (31049707, "4b67687d9933c4db8f0831104447f15b93774f4f464bd0516f0f0f2ac83b7864"),
    ),
}


@pytest.mark.parametrize("version", CIFAR, ids=lambda version: version.folder)
def test_the_published_files_of_cifar_are_known(version):
    assert of_content(*CIFAR[version]) == version.published


def test_what_comes_with_the_project_needs_none():
    assert digits().fingerprint() is None
    assert digits(train_samples=10).fingerprint() is None
    assert synthetic(train_samples=20, test_samples=10).fingerprint() is None


@pytest.mark.needs("fashion_mnist")
def test_fashion_mnist_as_published_is_known():
    assert fashion.fashion_mnist(train_samples=10).fingerprint() is None


def test_other_data_in_the_files_of_fashion_mnist_are_not(tmp_path):
    """Other data in the same format, such as KMNIST, get the same fingerprint with and without gzip."""
    packed, unpacked = tmp_path / "packed", tmp_path / "unpacked"
    for folder in (packed, unpacked):
        folder.mkdir()
    for file, plain, sizes in zip(
        FILES, UNPACKED, [(60_000, 28, 28), (60_000,), (10_000, 28, 28), (10_000,)], strict=True
    ):
        header = bytes([0, 0, 8, len(sizes)]) + np.array(sizes, ">u4").tobytes()
        content = header + bytes(int(np.prod(sizes)))
        (packed / file).write_bytes(gzip.compress(content, 1))
        (unpacked / plain).write_bytes(content)
    found = {fashion.fashion_mnist(root=str(folder)).fingerprint() for folder in (packed, unpacked)}
    assert len(found) == 1
    assert found != {None}
    shutil.rmtree(tmp_path)


@pytest.mark.parametrize("dtype", [torch.uint8, torch.int16, torch.float16, torch.bfloat16, torch.float32])
def test_data_of_ones_own_are_told_by_their_content(dtype):
    def made(value=0, label=0):
        images = torch.arange(12).view(3, 1, 2, 2).to(dtype)
        images[1, 0, 1, 1] += value
        samples = images, torch.tensor([0, 1, label])
        return InMemory(samples, samples, classes=2, mean=(0.0,), std=(1.0,)).fingerprint()

    assert made() == made()
    assert len({made(), made(value=1), made(label=1)}) == 3


def test_of_large_tensors_rows_from_all_over_are_read(monkeypatch):
    images, labels = torch.zeros(100, 1, 4, 4, dtype=torch.uint8), torch.zeros(100, dtype=torch.int64)
    monkeypatch.setattr("distsgd.runner.data.fingerprint.MOST_BYTES", (images.nbytes + labels.nbytes) // 4)
    before = of_tensors(images, labels)
    images[50:55] = 1
    assert of_tensors(images, labels) != before
    before = of_tensors(images, labels)
    labels[7] = 1  # all labels count
    assert of_tensors(images, labels) != before


@pytest.fixture
def folder(tmp_path):
    stream = np.random.default_rng(0)
    for part in ("train", "val"):
        for name in ("dark", "light"):
            where = tmp_path / "images" / part / name
            where.mkdir(parents=True)
            for i in range(3):
                Image.fromarray(stream.integers(0, 256, (8, 8, 3), np.uint8)).save(where / f"{i}.png")
    return tmp_path / "images"


def of(folder):
    return imagenet(root=str(folder), crop=8, resize=8, loader_processes=0).fingerprint()


def test_an_image_folder_is_the_same_wherever_it_lies(folder, tmp_path):
    shutil.copytree(folder, tmp_path / "copy")
    assert of(folder) == of(tmp_path / "copy")


@pytest.mark.parametrize(
    "change",
    [
        lambda folder: (folder / "train/dark/0.png").rename(folder / "train/dark/9.png"),
        lambda folder: (folder / "train/dark/0.png").unlink(),
        lambda folder: (folder / "train/dark/0.png").rename(folder / "train/light/9.png"),
        lambda folder: shutil.copy(folder / "val/dark/0.png", folder / "val/dark/1.png"),
        lambda folder: [(folder / part / "dark").rename(folder / part / "black") for part in ("train", "val")],
    ],
    ids=["name", "fewer", "class", "content", "name of a class"],
)
def test_another_folder_of_images_has_another(folder, change):
    before = of(folder)
    change(folder)
    assert of(folder) != before


def test_an_image_that_is_a_link_to_nothing_is_named(folder):
    (folder / "train/dark/0.png").unlink()
    (folder / "train/dark/0.png").symlink_to("gone.png")
    with refused("dataset.root", mentions=("train/dark/0.png", "No such file"), kind=DataError):
        of(folder)
