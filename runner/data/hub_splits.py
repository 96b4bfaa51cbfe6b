"""Open the splits of a dataset with Hugging Face's `datasets`, and explain its errors."""

import glob
import tempfile
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import datasets
import pandas as pd

from distsgd.core.conf.build import nearest
from distsgd.runner.data.hub_settings import Source
from distsgd.runner.errors import ConfigError
from distsgd.runner.machine import shortage
from distsgd.runner.problems.hub import first_line

SAVED = ("dataset_dict.json", "state.json")  # `save_to_disk` writes one of these
# pandas would take the first cells of long rows for an index, and choose the types anew for each chunk of rows.
OF_CSV = {"index_col": False, "chunksize": 1 << 30, "skipinitialspace": True}


@contextmanager
def opened(source: Source) -> Iterator[dict[str, datasets.Dataset]]:
    """Yield the splits by their names. Local files are converted in a scratch folder, so no stale copy is ever read."""
    with tempfile.TemporaryDirectory() as scratch:
        try:
            with warnings.catch_warnings(), _quiet(source):
                warnings.simplefilter("error", pd.errors.ParserWarning)
                warnings.simplefilter("ignore", pd.errors.DtypeWarning)  # a column with a text is refused if it is used
                found = _load(source, scratch)
        except ConfigError:
            raise
        except Exception as error:  # each format has its own errors, and so has the hub's HTTP library
            raise _explained(source, error) from error
        yield {str(name): split for name, split in found.items()} if isinstance(found, dict) else {"train": found}


@contextmanager
def _quiet(source: Source) -> Iterator[None]:
    """Show only the progress of downloads. Errors are raised as well as logged."""
    level, hides = datasets.logging.get_verbosity(), source.place and not datasets.are_progress_bars_disabled()
    datasets.logging.set_verbosity(datasets.logging.CRITICAL if source.place else level)
    if hides:
        datasets.disable_progress_bars()
    try:
        yield
    finally:
        datasets.logging.set_verbosity(level)
        if hides:
            datasets.enable_progress_bars()


def _load(source: Source, scratch: str) -> Any:
    place = source.place
    where: dict[str, Any]
    if place is None:
        where = {"path": source.name, "revision": source.revision}
    elif any((place / name).exists() for name in SAVED):
        return datasets.load_from_disk(str(place))
    elif place.is_dir():
        where = {"path": str(place), "cache_dir": scratch}
    else:  # an empty folder stands for the file's own, whose dataset card may describe other files
        (empty := Path(scratch, "file")).mkdir()
        where = {"path": str(empty), "data_files": glob.escape(str(place)), "cache_dir": scratch}
    builder = datasets.load_dataset_builder(name=source.subset, **where)
    if builder.info.builder_name == "csv":
        separator = {"sep": source.separator} if source.separator else {}
        builder = datasets.load_dataset_builder(name=source.subset, **where, **OF_CSV, **separator)
    builder.download_and_prepare()
    return builder.as_dataset()


def _explained(source: Source, error: Exception) -> ConfigError:
    while isinstance(error, datasets.exceptions.DatasetGenerationError) and isinstance(error.__cause__, Exception):
        error = error.__cause__
    if lacking := shortage.described(error):
        return source.refusal(f"cannot be read: {lacking}")
    cause = first_line(error) or type(error).__name__
    if cause.startswith(("Config name is missing", f"BuilderConfig '{source.subset}' not found")):
        names = str(error).partition("[")[2].partition("]")[0].replace("'", "").split(", ")
        problem = f"must name a configuration of {source}"
        return ConfigError("dataset.subset", source.subset, problem, nearest(source.subset or "", names))
    if isinstance(error, pd.errors.ParserWarning):
        return source.refusal("has rows with more cells than its first line", "make that line the columns' names")
    if isinstance(error, UnicodeDecodeError):
        return source.refusal("is not in UTF-8", "save it as CSV UTF-8")
    if source.place:
        return source.refusal(f"cannot be read ({cause})", "name parquet, CSV or JSON files, or folders of images")
    if cause.startswith(f"Revision '{source.revision}'"):
        return ConfigError("dataset.revision", source.revision, f"{source} has no such branch, tag or commit")
    if isinstance(error, datasets.exceptions.DatasetNotFoundError):
        remedy = "write it like ylecun/mnist; for a private or gated one, run `hf auth login`"
        return source.refusal(f"is not on the hub, or needs a permission ({cause})", remedy)
    remedy = f"check the name, the network and HF_HUB_OFFLINE; or run `hf download {source} --repo-type dataset "
    remedy += "--local-dir FOLDER` on another machine, and set dataset.root to a copy of that folder"
    return source.refusal(f"is not in the cache, and cannot be downloaded ({cause})", remedy)
