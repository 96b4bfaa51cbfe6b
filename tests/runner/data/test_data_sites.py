"""Folders of sites with classes inside."""

import pytest
from PIL import Image
from refusals import refused

from distsgd.runner.data.imagenet import imagenet
from distsgd.runner.data.packing import Packer
from distsgd.runner.data.sampling import GlobalBatches

ALL = {"north": "apple plum", "south": "apple plum", "west": "apple plum"}
SKEWED = {"north": "apple", "south": "apple plum", "west": "plum"}


def make(root, sites, layouts=("{site}/{fruit}",)):
    for layout in layouts:
        for site, fruits in sites.items():
            for fruit in fruits.split():
                (folder := root / layout.format(site=site, fruit=fruit)).mkdir(parents=True)
                for number in range(4):
                    Image.new("RGB", (8, 8), "red" if fruit == "apple" else "blue").save(folder / f"{number}.png")
    return root


def opened(root, **settings):
    return imagenet(root=str(root), crop=8, resize=8, **settings)


@pytest.mark.parametrize("is_packed", [False, True])
@pytest.mark.parametrize(
    ("sites", "layouts"),
    [
        (ALL, ["{site}/{fruit}"]),
        (SKEWED, ["{site}/{fruit}"]),
        (ALL, ["{site}/images/{fruit}"]),
        (ALL, ["{site}/{fruit}/{site}-camera"]),
        (ALL, ["train/{site}/{fruit}", "val/{site}/{fruit}"]),
    ],
)
def test_the_user_says_which_folders_are_the_classes(tmp_path, sites, layouts, is_packed):
    root = make(tmp_path / "photos", sites, layouts)
    if is_packed:
        Packer(root, root := tmp_path / "photos.packed", 8, False).write()
    with refused("dataset.root", mentions=("north", "apple", "dataset.class_folders=inner")):
        opened(root)
    assert opened(root, class_folders="outer").class_names == [*sites]
    data = opened(root, class_folders="inner")
    assert data.class_names == ["apple", "plum"]
    training = data.batches(GlobalBatches(data.train_labels, 0, 1, data.train_size), 0, 0)(0)
    for images, labels in (training, *data.test_batches(100)):
        assert (images[:, 0].mean((1, 2)) < 0).long().tolist() == labels.tolist()  # a plum has no red
        assert {*labels.tolist()} == {0, 1}


@pytest.mark.parametrize("layout", ["{fruit}/images", "{fruit}/{fruit}-{site}"])
def test_other_inner_folders_are_no_classes(tmp_path, layout):
    assert opened(make(tmp_path, {"north": "apple plum"}, [layout])).class_names == ["apple", "plum"]


def test_inner_classes_need_inner_folders(tmp_path):
    with refused("dataset.root", mentions="apple"):
        opened(make(tmp_path, {"north": "apple plum"}, ["{fruit}"]), class_folders="inner")
