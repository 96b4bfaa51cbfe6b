"""Record which data and which split made a run, and check them in its processes."""

from __future__ import annotations

from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from distsgd.core.conf import names
from distsgd.core.conf.build import targets
from distsgd.runner import corrections
from distsgd.runner.configuration.code_fingerprint import own_targets
from distsgd.runner.configuration.loaders import default_loaders
from distsgd.runner.data import load as load_dataset
from distsgd.runner.data.files import note
from distsgd.runner.errors import RunFailedError
from distsgd.runner.identity import GROUPS, UNKNOWN, chosen, flat
from distsgd.runner.schema import Config

if TYPE_CHECKING:
    from distsgd.runner.data.dataset import Dataset
    from distsgd.runner.network import Trial


def record(config: Config, dataset: Dataset) -> None:
    """Write the name, the fingerprints and the corrections of the data into a configuration."""
    if found := _of_data(config, dataset):
        config["data"], config["data_fingerprint"] = found
    if not config.is_analytic:
        _record_split(config, dataset)
    if new := _new_corrections(config, dataset):
        config["corrections"] = [*config.corrections, *new]


def _record_split(config: Config, dataset: Dataset) -> None:
    if (found := _of_split(config, dataset)) is None:
        return
    if found == _of_split(config, dataset):
        config["split_fingerprint"] = found
    else:
        problem = "gives another split at each call, so its processes may disagree; use its argument `seed`"
        note(f"warning: sampling={chosen(config, 'sampling')}: {problem}")


def _of_split(config: Config, dataset: Dataset) -> str | None:
    from distsgd.runner.configuration.samplers import split_fingerprint

    return split_fingerprint(config, dataset.train_labels)


def record_model(config: Config, trial: Trial, dataset: Dataset) -> None:
    """Add the corrections that depend on the model."""
    from distsgd.runner.preprocessing import order_of

    applied = {*trial.corrections}
    if trial.recomputes_draws and config.launcher.simulated:  # threads changed each other's random numbers
        applied.add("recomputed_dropout")
    if trial.class_names and (names := getattr(dataset, "class_names", None)):
        order = order_of(trial.class_names, names)
        if order != sorted(order) if order else not config.fine_tunes:
            applied.add("class_order")
    if new := [name for name in corrections.OF_MODEL if name in applied and name not in config.corrections]:
        config["corrections"] = [*config.corrections, *new]


def _new_corrections(config: Config, dataset: Dataset | None) -> list[str]:
    applied = getattr(dataset, "corrections", ())
    return [name for name in corrections.OF_DATA if name in applied and name not in config.corrections]


def check_data(config: Config, dataset: Dataset) -> None:
    """Fail if the data were edited since the run was configured, or if a correction changed how they are read."""
    name = config.data or config.choices["dataset"]
    if new := _new_corrections(config, dataset):
        raise RunFailedError(
            f"this run cannot continue: it is from a version of distsgd that read {name} differently "
            f"({corrections.wrong(new)}); type the run-experiment command again for a corrected run"
        )
    _check_split(config, dataset)
    if config.data_fingerprint in (None, UNKNOWN):
        return
    found = _of_data(config, dataset)
    differs = found is None or found[1] != config.data_fingerprint
    if differs and found == _of_data(config, load_dataset(config.dataset)):  # unseeded data differ at every load
        problem = f"your data ({name}) have changed since this run was configured"
        raise RunFailedError(
            f"{problem}; restore them to resume, or type the run-experiment command again for a new run"
        )


def _check_split(config: Config, dataset: Dataset) -> None:
    if config.split_fingerprint is None or (found := _of_split(config, dataset)) == config.split_fingerprint:
        return
    if found == _of_split(config, load_dataset(config.dataset)):  # unseeded data differ at every load
        problem = f"your split {chosen(config, 'sampling')} has changed since this run was configured"
        raise RunFailedError(f"{problem}; restore it to resume, or type the run-experiment command again for a new run")


def load_checked(config: Config, rank: int = 0) -> Dataset:
    """Load the data in a process of a run, which may have waited in a queue or a sweep. Rank 0 calls `check_data`."""
    names.install()  # a user's code may import its own `models` at any time
    dataset = load_dataset(config.dataset, default_loaders(config))
    if rank == 0 and hasattr(dataset, "fingerprint"):
        check_data(config, dataset)
    elif rank == 0 and config.launcher.on_slurm:  # this takes a second copy: drawing batches may change a user's class
        check_data(config, load_dataset(config.dataset))
    return dataset


def _of_data(config: Config, dataset: Dataset) -> tuple[str, str] | None:
    """Return the name and fingerprint of the user's data. Files named in their classes' settings count too."""
    from distsgd.runner.data.fingerprint import of_content

    # A pretrained model's tokenizer must not become the name of the data.
    settings = config.dataset | {"tokenizer": None} if config.fine_tunes else config.dataset
    named = tuple(path for path in _paths(settings) if path.exists())
    results_dir = Path(config.get("results_dir", "results")).absolute()
    fingerprint_of = getattr(dataset, "fingerprint", None)  # a user's class may lack it
    fingerprint = fingerprint_of() if fingerprint_of else _of_samples(dataset, _of_files(named, results_dir))
    own = own_targets(config)
    groups = [config[group] for group in GROUPS if group != "dataset" and own.intersection(targets(config.get(group)))]
    if given := tuple(path for group in groups for path in _paths(group) if path.is_file()):
        fingerprint = of_content(fingerprint, _of_files(given))
    if fingerprint is None:
        return None
    pattern = "/".join(Path(str(config.dataset.get("root") or "")).parts[-2:])  # such as texts/*.txt
    fallback = pattern or str(config.choices["dataset"])
    return next((path.resolve().name for path in (*named, *given)), fallback), fingerprint[:6]


def _paths(node: dict[str, Any]) -> list[Path]:
    """Return the settings of a group that could be paths."""
    lists = [value if isinstance(value, list) else [value] for _, value in flat(node)]
    return [Path(value).expanduser().absolute() for each in lists for value in each if isinstance(value, str) and value]


def _of_samples(dataset: Dataset, files: str | None) -> str:
    """Fingerprint all labels, one training batch, one test batch, and the files that the settings name."""
    from distsgd.runner.data.fingerprint import of_content, of_tensors
    from distsgd.runner.data.sampling import GlobalBatches
    from distsgd.runner.randomness import kept_generators, seed_generators

    labels = dataset.train_labels
    with kept_generators():
        seed_generators(0, "a look at data")
        batches = dataset.batches(GlobalBatches(labels, 0, 1, min(500, len(labels))), 0, 0)
        seen = of_tensors(labels, *batches(0), *next(iter(dataset.test_batches(500))))
        batches.close()
    return of_content(seen, files)


@lru_cache(maxsize=4)
def _of_files(places: tuple[Path, ...], results_dir: Path | None = None) -> str | None:
    """Fingerprint the names, sizes and some content of these files and folders. Skip the results folder."""
    from distsgd.runner.data.fingerprint import MOST_BYTES, of_content, of_files

    found = [(number, place, path) for number, place in enumerate(places) for path in [place, *place.rglob("[!.]*")]]
    files = {
        f"{number} {path.relative_to(place)}": path
        for number, place, path in sorted(found)
        if path.is_file() and "__pycache__" not in path.parts and results_dir not in path.absolute().parents
    }
    return of_content(*files, of_files([*files.values()], MOST_BYTES // len(files))) if files else None
