"""Read the label files of ImageNet and Tiny ImageNet, whose validation images are not sorted into classes."""

import csv
import itertools
import re
from pathlib import Path

from distsgd.core.text import read_text
from distsgd.runner.data.delimited import MOST_TITLE_LINES, SEPARATORS
from distsgd.runner.errors import DataError

TINY = "val_annotations.txt"
KAGGLE, KAGGLE_COLUMNS = "LOC_val_solution.csv", ("imageid", "predictionstring")
NUMBERS, SYNSETS = "ILSVRC2012_validation_ground_truth.txt", "meta.mat"
DEVKIT = ("", "data", "ILSVRC2012_devkit_t12/data")


def published_labels(folder: Path) -> tuple[Path, dict[str, str]]:
    """Return the label file for a folder of validation images, and the class of each image by its file's stem."""
    readers = {folder / TINY: _tiny}
    for parent in folder.parents[:4]:  # Kaggle's archive has the file three levels above the dataset
        readers |= {parent / KAGGLE: _kaggle} | {parent / inside / NUMBERS: _devkit for inside in DEVKIT}
    for path in filter(Path.is_file, readers):
        try:
            return path, readers[path](path)
        except (LookupError, TypeError, ValueError, csv.Error) as error:
            raise DataError(path, ..., f"cannot be read as a label file ({error})") from error
    remedy = (
        "sort its images into val/<class>/, with the same classes as in train/. For ImageNet, you can instead put "
        f"{KAGGLE} (from Kaggle), or {NUMBERS} and {SYNSETS} (from the devkit), next to val/"
    )
    raise DataError(folder, ..., "has none of the class folders of train/", remedy)


def _tiny(path: Path) -> dict[str, str]:
    """Read tab-separated lines of file name, class and bounding box."""
    lines = [line.split("\t") for line in read_text(path).splitlines() if line.strip()]
    return {Path(line[0]).stem: line[1].strip() for line in lines}


def _kaggle(path: Path) -> dict[str, str]:
    """Read a CSV file of image names and predictions. A prediction starts with the class."""
    lines = read_text(path).splitlines()
    for (at, line), separator in itertools.product(enumerate(lines[:MOST_TITLE_LINES]), SEPARATORS):
        names = [re.sub(r"[\W_]", "", name).lower() for name in line.split(separator)]
        if {*KAGGLE_COLUMNS} <= {*names}:
            image, prediction = map(names.index, KAGGLE_COLUMNS)
            table = csv.reader(lines[at + 1 :], delimiter=separator, skipinitialspace=True)
            filled = (row for row in table if len(row) > max(image, prediction) and row[prediction].strip())
            return {row[image].strip(): row[prediction].split()[0] for row in filled}
    # Release 2 took the first two columns, whatever their names.
    if (rows := [line.split(",") for line in lines[1:] if line.strip()]) and all(len(row) > 1 for row in rows):
        return {row[0]: row[1].split()[0] for row in rows}
    raise LookupError("it needs a header with the columns ImageId and PredictionString")


def _devkit(path: Path) -> dict[str, str]:
    """Read one class number per image, and look up the class names in the MATLAB file next to it."""
    from scipy.io import loadmat

    if not path.with_name(SYNSETS).is_file():
        raise LookupError(f"it needs the devkit's {SYNSETS} in the same folder")
    synsets = loadmat(path.with_name(SYNSETS), squeeze_me=True)["synsets"]
    names = {int(number): str(name) for number, name in zip(synsets["ILSVRC2012_ID"], synsets["WNID"], strict=True)}
    numbers = map(int, read_text(path).split())
    return {f"ILSVRC2012_val_{image:08d}": names[number] for image, number in enumerate(numbers, 1)}
