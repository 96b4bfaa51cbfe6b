"""Record which code and data made a run, and explain how it differs from earlier runs with the same settings.

The fingerprints of the code, the graph, the split and the data are part of a run's identity. Installed code and what is
built in have none. `code_fingerprint`, `graphs` and `samplers` compute the first three, and this module the last.
`data` names the data in reports.
"""

from __future__ import annotations

import contextlib
import inspect
import os
import sys
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from distsgd.core.conf import names
from distsgd.core.conf.build import locate, targets
from distsgd.runner import corrections
from distsgd.runner.config import select
from distsgd.runner.configuration import code_fingerprint
from distsgd.runner.configuration.code_fingerprint import is_own, of_code, own_targets
from distsgd.runner.configuration.graphs import check_graph
from distsgd.runner.configuration.loaders import default_loaders
from distsgd.runner.data import load as load_dataset
from distsgd.runner.data.files import note
from distsgd.runner.errors import RunFailedError
from distsgd.runner.identity import GROUPS, PROVENANCE, UNKNOWN, chosen, content, flat, following_from_steps
from distsgd.runner.runs import checkpoints, configured
from distsgd.runner.runs.folder import RunFolder, group_folders, run_folder
from distsgd.runner.runs.permissions import exists
from distsgd.runner.schema import Config

if TYPE_CHECKING:
    from distsgd.runner.data.dataset import Dataset
    from distsgd.runner.network import Trial


def record(config: Config, dataset: Dataset | None) -> None:
    """Write the fingerprints into a configuration. If the run already exists without them, mark them as unknown."""
    if code := of_code(config):
        config["code"] = code
    if dataset is not None and (found := _of_data(config, dataset)):
        config["data"], config["data_fingerprint"] = found
    if dataset is not None and not config.is_analytic:
        _record_split(config, dataset)
    _note_default_files(config)
    if new := _new_corrections(config, dataset):
        config["corrections"] = [*config.corrections, *new]
    if not config.rerun:
        _adopt_earlier_run(config)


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


def _note_default_files(config: Config) -> None:
    """Name the files in the default arguments of a user's method or model. They may be outputs, so none is hashed."""
    for group in ("algorithm", "model"):
        if (target := config[group].get("_target_")) not in own_targets(config):
            continue
        for name, parameter in inspect.signature(locate(target, group)).parameters.items():
            path = parameter.default
            if name not in config[group] and isinstance(path, str | Path) and os.path.isfile(path):  # noqa: PTH113
                problem = f"an edit of its default file {path} gives no new run"
                note(f"{group}.{name}: {problem}; if that is an input, type {group}.{name}={path}")


def _adopt_earlier_run(config: Config) -> None:
    """Find the run of a version that did not record the graph, or that recorded no fingerprints at all."""
    for keys in (["graph_fingerprint"], ["graph_fingerprint", "code", "data_fingerprint"]):
        unknown = {key: UNKNOWN for key in keys if config.get(key)}
        if unknown and not exists(run_folder(config)) and is_reusable(run_folder(config | unknown), config):
            config.update(unknown)
    if config.graph_fingerprint == UNKNOWN:
        problem = "an earlier version made this run and did not record its graph; rerun=true runs it again"
        note(f"topology={chosen(config, 'topology')}: {problem}")


def check(config: Config) -> None:
    """Fail if the user's code or graph has changed since the run was configured."""
    code_fingerprint.check(config)
    check_graph(config)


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


def is_reusable(folder: Path, config: Config) -> bool:
    """Return whether the folder holds a finished, resumable or submitted run with the same `dataset.root`."""
    if not os.access(folder, os.X_OK):
        return False
    run = RunFolder(folder)
    if run.status() != "finished" and not checkpoints.newest(folder) and not run.job_file.exists():
        return False
    try:
        roots = select(configured.part(run.config_file, "dataset"), "dataset.root"), config.dataset.get("root")
    except ValueError:
        return True
    stored, wanted = (Path(root).expanduser().absolute() if root else None for root in roots)
    return stored == wanted


def predates_sampling(config: Config) -> bool:
    """Return whether these settings have a run from a version that always evaluated all held-out text."""
    name = run_folder(config).name.partition("-")[0]
    for folder in (path for group in group_folders(config) for path in group.glob(f"{name}-*")):
        file = RunFolder(folder).config_file
        with contextlib.suppress(ValueError):
            if is_reusable(folder, config) and "evaluated_samples" not in configured.whole(file).dataset:
                return True
    return False


def is_unknown(config: Config) -> bool:
    """Return whether the run is from a version that recorded no fingerprints."""
    return UNKNOWN in (config.get("code"), config.get("data_fingerprint"))


def succeeds(folder: Path, config: Config) -> str:
    """Explain why the new run in `folder` repeats the settings of an earlier run. Return "" if it does not."""
    if not any(config.get(key) for key in PROVENANCE):
        return ""
    siblings = [path for group in group_folders(config) for path in group.glob("[!.]*")]
    similar = [path for path in siblings if _differs_in_provenance(path, folder, config) and RunFolder(path).status()]
    for path in sorted(similar, key=lambda path: path.stat().st_mtime, reverse=True):
        with contextlib.suppress(ValueError):
            earlier = configured.whole(RunFolder(path).config_file)
            if chosen(earlier, "topology") != chosen(config, "topology"):  # another file
                continue
            unrelated = corrections.OF_DATA if earlier.data not in (None, config.data) else ()
            if new := [name for name in config.corrections if name not in (*earlier.corrections, *unrelated)]:
                return f"made again, because {corrections.wrong(new)}; the earlier run is kept in {path}"
            if earlier.data == config.data:
                return f"your {_what_has_changed(earlier, config)} changed since {path}, which is kept"
    return ""


def _what_has_changed(earlier: Config, config: Config) -> str:
    if earlier.code != config.code:
        return "code has"
    if earlier.split_fingerprint != config.split_fingerprint and earlier.data_fingerprint == config.data_fingerprint:
        return "split has"
    return "data have" if earlier.graph_fingerprint == config.graph_fingerprint else "graph has"


def _differs_in_provenance(other: Path, folder: Path, config: Config) -> bool:
    """Return whether two runs have the same settings, but different code, data or corrections."""
    (other_settings, *other_origin), (settings, *origin) = other.name.split("-"), folder.name.split("-")
    if other_origin == origin:
        return False
    if other_settings == settings or not following_from_steps(config):  # derived epochs change with the data's size
        return other_settings == settings
    try:
        file = RunFolder(other).config_file
        return _stored_settings(file, file.stat().st_mtime_ns) == _settings(config)
    except (OSError, ValueError, LookupError, TypeError, AttributeError):  # not a configuration
        return False


@lru_cache(maxsize=10_000)
def _stored_settings(file: Path, changed_ns: int) -> dict[str, Any]:
    return _settings(configured.whole(file))


def _settings(config: Config) -> dict[str, Any]:
    """Return the settings that were chosen rather than derived, and the name of the data."""
    ignored = dict.fromkeys((*following_from_steps(config), *PROVENANCE))
    return dict(flat(content(config))) | ignored | {"data": config.data}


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
    names.install()  # a user's code may import short names at any time
    dataset = load_dataset(config.dataset, default_loaders(config))
    if rank == 0 and hasattr(dataset, "fingerprint"):
        check_data(config, dataset)
    elif rank == 0 and config.launcher.on_slurm:  # this takes a second copy: drawing batches may change a user's class
        check_data(config, load_dataset(config.dataset))
    return dataset


@contextlib.contextmanager
def code_from(folder: Path) -> Iterator[None]:
    """Work in a folder and import the user's code from it, as `run-experiment` does when it is typed there.

    The code is unloaded afterwards, because another folder may have modules of the same names.
    """
    path, loaded = [*sys.path], {*sys.modules}
    sys.path.append(str(folder))
    try:
        with contextlib.chdir(folder):
            yield
    finally:
        for name in [name for name in sys.modules.keys() - loaded if is_own(name) or name in names.ROOMS]:
            del sys.modules[name]
        sys.path[:] = path
        _of_files.cache_clear()  # its paths may be relative


def import_code(config: Config) -> None:
    """Import the user's code that a run names: the snapshot for a SLURM job copies what has been imported."""
    own = own_targets(config)
    for group, node in config.items():
        for target in own.intersection(targets(node)):
            locate(target, group)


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
    return [Path(value).expanduser() for each in lists for value in each if isinstance(value, str) and value]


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
